package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
)

const (
	clients = 4
	// maxUnknown is how many writes to a key may have an unknown outcome. Then the clients go on with
	// a new key, because each such write can double the work of the checker.
	maxUnknown = 5
)

// request is a read or a write of a key. Each write has a value of its own.
type request struct {
	key     string
	isWrite bool
	value   string
}

// register is the state of a key. writes counts the writes to it, so a history in which a write was
// executed twice, or a refused one was executed at all, is not linearizable.
type register struct {
	value  string
	writes uint64
}

// unknown is the response to a write that may have been executed.
type unknown struct{}

var registerModel = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, output any) (bool, any) {
		r := state.(register)
		if req := input.(request); req.isWrite {
			r = register{req.value, r.writes + 1}
		}
		return output == unknown{} || output == r, r
	},
}

// history records what clients have seen.
type history struct {
	mu       sync.Mutex
	byKey    map[string][]porcupine.Operation
	unknowns int   // writes with an unknown outcome; the key is numbered by unknowns/maxUnknown
	events   int64 // orders calls and returns, also within one virtual moment
}

func newHistory() *history { return &history{byKey: make(map[string][]porcupine.Operation)} }

// begin returns the key for a request, and the moment of its call.
func (h *history) begin() (key string, call int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events++
	return fmt.Sprint("key", h.unknowns/maxUnknown), h.events
}

func (h *history) record(req request, call int64, response any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events++
	op := porcupine.Operation{Input: req, Call: call, Output: response, Return: h.events}
	if response == (unknown{}) {
		h.unknowns++
		op.Return = math.MaxInt64
	}
	h.byKey[req.key] = append(h.byKey[req.key], op)
}

// runClient sends requests to random nodes until ctx ends. If it has idempotency keys, it repeats a
// write whose outcome is unknown.
func (h *history) runClient(ctx context.Context, c *cluster, id int, random *rand.Rand) {
	// The retries must end before the cluster forgets the key.
	hasIdempotencyKeys := id%2 == 0 && c.hosts[0].config.IdempotencyWindow > time.Minute
	anyNode := func() *engine.Node { return c.node(random.IntN(len(c.hosts))) }
	for number := 0; ctx.Err() == nil; number++ {
		time.Sleep(time.Duration(random.Int64N(int64(300 * ms))))
		n := anyNode()
		switch {
		case n == nil:
		case random.IntN(2) == 0:
			h.read(ctx, n)
		default:
			key, call := h.begin()
			w := engine.Write{Key: []byte(key), Value: fmt.Append(nil, id, "/", number)}
			if hasIdempotencyKeys {
				w.DedupID.Key = w.Value
			}
			res, err := n.Do(ctx, w)
			if errors.Is(err, consensus.ErrNotApplied) {
				continue
			}
			for err != nil && hasIdempotencyKeys && ctx.Err() == nil {
				time.Sleep(100 * ms)
				if n := anyNode(); n != nil {
					res, err = n.Do(ctx, w)
				}
			}
			var response any = unknown{}
			if err == nil {
				response = register{string(w.Value), res.Writes}
			}
			h.record(request{key, true, string(w.Value)}, call, response)
		}
	}
}

// read records a linearizable read of the present key, unless it fails.
func (h *history) read(ctx context.Context, n *engine.Node) {
	key, _ := h.begin()
	_ = h.readKey(ctx, n, key)
}

func (h *history) readKey(ctx context.Context, n *engine.Node, key string) error {
	_, call := h.begin()
	got, err := n.Get(ctx, []byte(key), engine.ReadOptions{Level: engine.Linearizable})
	if err == nil {
		h.record(request{key: key}, call, register{string(got.Value), got.Writes})
	}
	return err
}

// check fails the test unless the history of each key is linearizable. It returns the number of
// operations.
func (h *history) check(t *testing.T) (operations int) {
	for key, ops := range h.byKey {
		operations += len(ops)
		if porcupine.CheckOperations(registerModel, ops) {
			continue
		}
		var text strings.Builder
		slices.SortFunc(ops, func(a, b porcupine.Operation) int { return int(a.Call - b.Call) })
		for _, op := range ops {
			fmt.Fprintf(&text, "%d to %d: %+v returns %+v\n", op.Call, op.Return, op.Input, op.Output)
		}
		t.Errorf("the history of %s is not linearizable:\n%s", key, text.String())
	}
	return operations
}

// The checker accepts a correct history, and finds each kind of fault.
func TestCheckerFindsFaults(t *testing.T) {
	t.Parallel()
	type step struct {
		written  string // "" for a read
		response any
	}
	for name, s := range map[string]struct {
		steps        []step
		isLinearized bool
	}{
		"correct":                {[]step{{"a", register{"a", 1}}, {"b", unknown{}}, {"", register{"a", 1}}, {"", register{"b", 2}}}, true},
		"stale read":             {[]step{{"a", register{"a", 1}}, {"b", register{"b", 2}}, {"", register{"a", 1}}}, false},
		"double write":           {[]step{{"a", unknown{}}, {"", register{"a", 2}}}, false},
		"refused write executed": {[]step{{"a", register{"a", 2}}}, false},
	} {
		h := newHistory()
		for _, step := range s.steps {
			key, call := h.begin()
			h.record(request{key, step.written != "", step.written}, call, step.response)
		}
		if got := porcupine.CheckOperations(registerModel, h.byKey["key0"]); got != s.isLinearized {
			t.Errorf("%s: linearizable = %v, want %v", name, got, s.isLinearized)
		}
	}
}
