package engine_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/dengine/dengine/test/harness"
)

// depose cuts the leader off, and elects another one without its knowledge. heal connects it again.
func (c *cluster) depose(old int, relays [][]*relay) (next int, heal func()) {
	var passes []func()
	for _, other := range c.others(old) {
		passes = append(passes, relays[old][other].drop(), relays[other][old].drop())
	}
	heal = func() {
		for _, pass := range passes {
			pass()
		}
	}
	c.t.Cleanup(heal)
	next = c.others(old)[0]
	if c.nodes[c.others(old)[1]].LastIndex() > c.nodes[next].LastIndex() {
		next = c.others(old)[1]
	}
	c.elect(next)
	return next, heal
}

// A leader runs the function of an Update before a majority has confirmed that it still leads. If it
// was deposed, nothing that the function has made of the old state counts: no write, no error, and no
// panic.
func TestUpdateAtADeposedLeader(t *testing.T) {
	t.Parallel()
	c, relays := startWithRelays(t, 3, timeouts10s)
	old := c.leader()
	n := c.nodes[old]
	c.put(old, "k", "old")
	next, heal := c.depose(old, relays)
	c.put(next, "k", "new")
	var position string // newer than the state of the old leader, although its prefix has not changed
	_, err := c.nodes[next].View(t.Context(), engine.ReadOptions{}, func(tx *txn.Tx) (err error) {
		position, err = tx.ChangesSince("unchanged/", "", nil)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	read := func(tx *txn.Tx) string {
		value, _ := tx.Get("k")
		return value
	}
	store := func(tx *txn.Tx, value string) string {
		tx.Change(kv.Change{Kind: kv.ChangePut, Key: []byte("copy"), Value: []byte(value)})
		return value
	}
	var firstRuns, updates sync.WaitGroup
	for name, use := range map[string]func(*txn.Tx) (seen string, err error){
		"an error": func(tx *txn.Tx) (string, error) { return read(tx), errors.New("own") },
		"a read":   func(tx *txn.Tx) (string, error) { return read(tx), nil },
		"a write":  func(tx *txn.Tx) (string, error) { return store(tx, read(tx)), nil },
		"a panic": func(tx *txn.Tx) (string, error) {
			if read(tx) == "old" {
				panic("an acknowledged write is missing")
			}
			return "new", nil
		},
		"a write after a newer position": func(tx *txn.Tx) (string, error) {
			if _, err := tx.ChangesSince("unchanged/", position, nil); err != nil {
				return store(tx, "old"), nil
			}
			return store(tx, "new"), nil
		},
	} {
		firstRuns.Add(1)
		hasRun := sync.OnceFunc(firstRuns.Done)
		updates.Go(func() {
			defer hasRun()
			defer func() {
				if recovered := recover(); recovered != nil {
					t.Errorf("%s: Update has panicked: %v", name, recovered)
				}
			}()
			var seen string
			_, err := n.Update(t.Context(), engine.Identity{}, nil, func(tx *txn.Tx) (err error) {
				defer hasRun()
				seen, err = use(tx)
				return err
			})
			isRefused := errors.Is(err, engine.ErrNotApplied) || errors.Is(err, engine.ErrUnknown) // on a busy machine
			if seen != "new" && !isRefused {
				t.Errorf("%s: Update = %v after reading %q, want it to read new", name, err, seen)
			}
		})
	}
	firstRuns.Wait()
	heal()
	updates.Wait()
	if got := c.get(next, "copy", linearizable); got.value == "old" {
		t.Error("the deposed leader has committed what it made of its old state")
	}
}

// A deposed leader may still have a result that the cluster has replaced after its window.
func TestStoredResultAtADeposedLeader(t *testing.T) {
	t.Parallel()
	c, relays := startWithRelays(t, 3, timeouts10s, func(cfg *engine.Config) { cfg.IdempotencyWindow = time.Second })
	send := func(ctx context.Context, to int, response string) (string, error) {
		res, err := c.nodes[to].Update(ctx, engine.Identity{Key: []byte("k")}, nil, func(tx *txn.Tx) error {
			tx.Response = []byte(response)
			return nil
		})
		return res.Response, err
	}
	old := c.leader()
	if _, err := send(t.Context(), old, "old"); err != nil {
		t.Fatal(err)
	}
	next, _ := c.depose(old, relays)
	harness.Until(t, "the end of the window", func() bool {
		c.put(next, "clock", "") // the cluster's clock moves only with log entries
		got, _ := send(t.Context(), next, "new")
		return got == "new"
	})
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if got, err := send(ctx, old, "third"); err == nil {
		t.Errorf("the deposed leader has returned %q, want an error", got)
	}
}

// A panic of the function reaches the caller if the state was not old.
func TestPanicInAnUpdateAtTheLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, timeouts10s)
	defer func() {
		if got := recover(); got != "own" {
			t.Errorf("recovered %v, want the function's panic", got)
		}
	}()
	_, _ = c.nodes[0].Update(t.Context(), engine.Identity{}, nil, func(*txn.Tx) error { panic("own") })
}

// An Update that the leader commits needs no round of its own.
func TestUpdateAtTheLeaderNeedsNoRound(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	n := c.nodes[c.leader()]
	before := n.ReadRounds()
	const updates = 20
	for range updates {
		_, err := n.Update(t.Context(), engine.Identity{}, nil, func(tx *txn.Tx) error {
			tx.Get("k")
			tx.Change(kv.Change{Kind: kv.ChangePut, Key: []byte("k")})
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if rounds := n.ReadRounds() - before; rounds >= updates {
		t.Errorf("%d updates needed %d rounds, want none of their own", updates, rounds)
	}
}
