package engine_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/dengine/dengine/test/harness"
)

// adders makes each node add 1 to a key from several goroutines, without an identity, while disturb
// runs. disturb can wait for more successes. Each success must then have been executed once.
func (c *cluster) adders(nodes []int, disturb func(progress func())) {
	c.t.Helper()
	var added atomic.Int64
	var wg sync.WaitGroup
	running, stop := context.WithCancel(c.t.Context())
	for i := range 8 {
		n := c.nodes[nodes[i%len(nodes)]]
		wg.Go(func() {
			for running.Err() == nil {
				txn := &kv.Txn{Changes: []kv.Change{{Kind: kv.ChangeAdd, Key: []byte("n"), Delta: 1}}}
				if _, err := n.Do(c.t.Context(), engine.Write{Txn: txn}); err != nil {
					c.t.Error(err)
					return
				}
				added.Add(1)
			}
		})
	}
	func() {
		defer wg.Wait()
		defer stop()
		disturb(func() {
			want := added.Load() + 20
			harness.Eventually(c.t, "more writes", func() error {
				if got := added.Load(); got < want && !c.t.Failed() {
					return fmt.Errorf("%d of %d", got, want)
				}
				return nil
			})
		})
	}()
	var counter string
	harness.Eventually(c.t, "a read of the counter", func() error { // the leader may still change
		v, err := c.nodes[nodes[0]].Get(c.t.Context(), []byte("n"), engine.ReadOptions{})
		counter = string(v.Value)
		return err
	})
	if counter != fmt.Sprint(added.Load()) {
		c.t.Errorf("the counter is %s, want %d, the number of writes", counter, added.Load())
	}
}

// If a follower's connection breaks while the leader stays, the follower finds out what became of
// each write.
func TestForwardingOverBrokenConnections(t *testing.T) {
	t.Parallel()
	c, relays := startWithRelays(t, 3, timeouts10s)
	l := c.leader()
	f := c.others(l)[0]
	c.adders([]int{f}, func(progress func()) {
		for range 8 {
			progress()
			relays[f][l].cut("F")
		}
		progress()
	})
	if got := relays[f][l].count('F'); got < 8 {
		t.Errorf("the follower has used %d connections, want one for each cut", got)
	}
}

// Writes at any node are executed once while the leader changes.
func TestForwardingAcrossLeaders(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	c.adders([]int{0, 1, 2}, func(progress func()) {
		for range 4 {
			progress()
			if err := c.nodes[c.leader()].TransferLeadership(t.Context(), ""); err != nil {
				t.Log(err) // the target may be behind for a moment
			}
		}
		progress()
	})
}

// A leader that is cut off has writes in its log that are never committed. It learns that from the
// next leader's entries, and sends the writes there.
func TestForwardingAfterLostEntries(t *testing.T) {
	t.Parallel()
	c, relays := startWithRelays(t, 3)
	l := c.leader()
	c.adders([]int{l, c.others(l)[0]}, func(progress func()) {
		progress()
		for _, f := range c.others(l) {
			defer relays[l][f].drop()()
			defer relays[f][l].drop()()
		}
		progress()
	})
}

// Transactions of all nodes on one key all succeed, and the nodes take turns.
func TestHotKey(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	const clients, total = 12, 240
	var byNode [3]atomic.Int64
	var wg sync.WaitGroup
	errEnough := errors.New("enough")
	for i := range clients {
		wg.Go(func() {
			for {
				_, err := c.nodes[i%3].Update(t.Context(), engine.Identity{}, nil, func(tx *txn.Tx) error {
					text, _ := tx.Get("n")
					n, _ := strconv.Atoi(text)
					if n == total {
						return errEnough
					}
					tx.Change(kv.Change{Key: []byte("n"), Value: fmt.Append(nil, n+1)})
					return nil
				})
				if err != nil {
					if err != errEnough {
						t.Error(err)
					}
					return
				}
				byNode[i%3].Add(1)
			}
		})
	}
	wg.Wait()
	got := []int64{byNode[0].Load(), byNode[1].Load(), byNode[2].Load()}
	if got[0]+got[1]+got[2] != total || min(got[0], got[1], got[2]) < total/8 {
		t.Errorf("commits by node = %v, want %d in total, and about a third each", got, total)
	}
}

// A transaction that is added to a second batch, because the first one was full, is the same write.
func TestTxnIsAddedTwice(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	w := engine.Write{Txn: &kv.Txn{Changes: []kv.Change{{Key: []byte("a")}}}, Identity: engine.Identity{Key: []byte("k")}}
	for i := range 2 {
		if res, err := n.Do(t.Context(), w); err != nil || res.Replayed != (i == 1) {
			t.Errorf("Do, copy %d: got %+v, %v, want success, with only copy 1 replayed", i, res, err)
		}
	}
}
