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
	numClients = 4
	// maxUnknown limits the number of writes with an unknown outcome per key. Each one can double
	// the checker's work, so the clients move on to a new key when the limit is reached.
	maxUnknown = 5
)

// A request reads or writes one key. Every write uses a unique value.
type request struct {
	key     string
	isWrite bool
	value   string
}

// A register models a single key. Including the write count makes a history non-linearizable if a
// write was executed twice, or was executed despite being rejected.
type register struct {
	value  string
	writes uint64
}

// unknown is the response recorded for a write that may or may not have been executed.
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

// A history records the requests and responses observed by clients.
type history struct {
	mu       sync.Mutex
	byKey    map[string][]porcupine.Operation
	unknowns int   // number of writes with an unknown outcome; determines the current key
	events   int64 // logical clock, to order calls and returns at the same virtual time
}

func newHistory() *history { return &history{byKey: make(map[string][]porcupine.Operation)} }

// begin returns the key to use for a new request and the request's logical start time.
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

// runClient sends requests to random nodes until ctx is done. Clients that use idempotency keys
// retry writes whose outcome is unknown.
func (h *history) runClient(ctx context.Context, c *cluster, id int, rng *rand.Rand) {
	// Retrying is only safe if the idempotency key won't expire in the meantime.
	useIdempotencyKeys := id%2 == 0 && c.hosts[0].config.IdempotencyWindow > time.Minute
	anyNode := func() *engine.Node { return c.node(rng.IntN(len(c.hosts))) }

	for number := 0; ctx.Err() == nil; number++ {
		time.Sleep(time.Duration(rng.Int64N(int64(300 * ms))))
		n := anyNode()
		switch {
		case n == nil:
		case rng.IntN(2) == 0:
			h.read(ctx, n)
		default:
			key, call := h.begin()
			w := engine.Write{Key: []byte(key), Value: fmt.Append(nil, id, "/", number)}
			if useIdempotencyKeys {
				w.DedupID.Key = w.Value
			}

			res, err := n.Do(ctx, w)
			if errors.Is(err, consensus.ErrNotApplied) {
				continue
			}
			for err != nil && useIdempotencyKeys && ctx.Err() == nil {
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

// read performs a linearizable read of the current key and records it if it succeeds.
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

// check verifies that every key's history is linearizable and returns the total number of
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

// The checker should accept a correct history and reject each kind of anomaly.
func TestLinearizabilityCheckerDetectsAnomalies(t *testing.T) {
	t.Parallel()
	type step struct {
		written  string // empty for a read
		response any
	}

	for name, tc := range map[string]struct {
		steps []step
		want  bool
	}{
		"correct": {
			[]step{{"a", register{"a", 1}}, {"b", unknown{}}, {"", register{"a", 1}}, {"", register{"b", 2}}},
			true,
		},
		"stale read":              {[]step{{"a", register{"a", 1}}, {"b", register{"b", 2}}, {"", register{"a", 1}}}, false},
		"double write":            {[]step{{"a", unknown{}}, {"", register{"a", 2}}}, false},
		"rejected write executed": {[]step{{"a", register{"a", 2}}}, false},
	} {
		h := newHistory()
		for _, step := range tc.steps {
			key, call := h.begin()
			h.record(request{key, step.written != "", step.written}, call, step.response)
		}

		if got := porcupine.CheckOperations(registerModel, h.byKey["key0"]); got != tc.want {
			t.Errorf("%s: linearizable = %v, want %v", name, got, tc.want)
		}
	}
}
