package engine_test

import (
	"errors"
	"sync"
	"testing"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

// A leader runs the function of an Update before a majority has confirmed that it still leads. If it
// was deposed, nothing that the function has made of the old state counts: no write, and no error.
func TestUpdateAtADeposedLeader(t *testing.T) {
	t.Parallel()
	c, relays := startWithRelays(t, 3, timeouts10s)
	old := c.leader()
	n := c.nodes[old]
	c.put(old, "k", "old")
	var passes []func()
	for _, other := range c.others(old) {
		passes = append(passes, relays[old][other].drop(), relays[other][old].drop())
	}
	heal := func() {
		for _, pass := range passes {
			pass()
		}
	}
	defer heal()
	next := c.others(old)[0]
	if c.nodes[c.others(old)[1]].LastIndex() > c.nodes[next].LastIndex() {
		next = c.others(old)[1]
	}
	c.elect(next)
	c.put(next, "k", "new")

	var firstRuns, updates sync.WaitGroup
	for name, use := range map[string]func(tx *txn.Tx, value string) error{
		"an error": func(_ *txn.Tx, value string) error { return errors.New(value) },
		"a read":   func(*txn.Tx, string) error { return nil },
		"a write": func(tx *txn.Tx, value string) error {
			tx.Change(kv.Change{Kind: kv.ChangePut, Key: []byte("copy"), Value: []byte(value)})
			return nil
		},
	} {
		firstRuns.Add(1)
		hasRun := sync.OnceFunc(firstRuns.Done)
		updates.Go(func() {
			defer hasRun()
			var value string
			_, err := n.Update(t.Context(), engine.Identity{}, nil, func(tx *txn.Tx) error {
				value, _ = tx.Get("k")
				hasRun()
				return use(tx, value)
			})
			isRefused := errors.Is(err, engine.ErrNotApplied) || errors.Is(err, engine.ErrUnknown) // on a busy machine
			if value != "new" && !isRefused {
				t.Errorf("%s: Update = %v after reading %q, want it to read new", name, err, value)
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
