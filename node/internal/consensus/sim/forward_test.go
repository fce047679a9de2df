package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/google/go-cmp/cmp"
)

// wan has enough latency that a client almost always has a write in flight, while keeping the total
// number of writes low.
var wan = conditions{roundTrip: 10 * ms}

// incrementDuring runs disrupt while clients on the given hosts increment a counter without
// deduplication ids. It checks that every increment succeeds and is executed exactly once. disrupt
// can call awaitWrites to wait for each client to complete another write.
func (c *cluster) incrementDuring(hosts []int, disrupt func(awaitWrites func(limit time.Duration))) {
	c.t.Helper()
	var added [6]atomic.Int64 // indexed by client
	var clients sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	defer clients.Wait()
	defer cancel()

	for i := range added {
		n := c.node(hosts[i%len(hosts)])
		clients.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(time.Duration(i) * ms) {
				add := &kv.Txn{Changes: []kv.Change{{Kind: kv.ChangeAdd, Key: []byte("n"), Delta: 1}}}
				if _, err := n.Do(context.Background(), engine.Write{Txn: add}); err != nil {
					c.t.Errorf("client %d failed to increment the counter: %v", i, err)
					return
				}
				added[i].Add(1)
			}
		})
	}

	disrupt(func(limit time.Duration) {
		c.t.Helper()
		for i := range added {
			before := added[i].Load()
			c.awaitPrecisely(limit, fmt.Sprint("a write from client ", i), func() bool { return added[i].Load() > before })
		}
	})
	cancel()
	clients.Wait()

	var sum int64
	for i := range added {
		sum += added[i].Load()
	}
	c.mustRead(hosts[0], "n", linearizable, fmt.Sprint(sum))
}

// When its connection to the leader breaks, a follower must still determine the outcome of every
// write it forwarded.
func TestForwardedWritesSurviveConnectionResets(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: wan}, func(c *cluster) {
		leader := c.leader()
		follower := c.followers()[0]
		c.incrementDuring([]int{follower}, func(awaitWrites func(time.Duration)) {
			for range 8 {
				time.Sleep(c.randDuration(0, 2*wan.roundTrip))
				c.resetFrom(follower, leader)
				awaitWrites(resumeLimit)
			}

			// If the resets hit three probes in a row, the follower rejects reads until the leader
			// answers another one. Let that happen before the counter is read.
			time.Sleep(time.Second)
		})
	})
}

// Writes sent to any node are executed exactly once, even during leadership transfers.
func TestForwardedWritesSurviveLeadershipTransfers(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: wan}, func(c *cluster) {
		c.incrementDuring(c.initialMembers(), func(awaitWrites func(time.Duration)) {
			for range 4 {
				c.must(c.node(c.leader()).Group.TransferLeadership(context.Background(), ""))
				awaitWrites(resumeLimit)
			}
		})
	})
}

// A partitioned leader appends writes that are never committed. When the new leader's entries
// reveal that they were lost, it should forward them to the new leader.
func TestDeposedLeaderForwardsUncommittedWrites(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: wan}, func(c *cluster) {
		old := c.leader()
		followers := c.followers()
		c.incrementDuring([]int{old, followers[0]}, func(awaitWrites func(time.Duration)) {
			awaitWrites(resumeLimit)
			c.partition(old, followers...)
			c.await(heartbeatTimeout+resumeLimit, "the next leader", func() bool {
				return c.leader() != old && c.leader() >= 0
			})

			c.heal()
			c.reset(old) // faster than waiting for retransmissions
			awaitWrites(heartbeatTimeout)
		})
	})
}

// When all nodes contend for one key, every transaction should succeed and no node should be
// starved.
func TestNoNodeIsStarvedWhenAllUpdateTheSameKey(t *testing.T) {
	t.Parallel()
	const total = 120
	errDone := errors.New("enough")
	increment := func(tx *txn.Tx) error {
		text, _ := tx.Get("n")
		n, _ := strconv.Atoi(text) // a missing key counts as 0
		if n == total {
			return errDone
		}
		tx.Change(kv.Change{Key: []byte("n"), Value: fmt.Append(nil, n+1)})
		return nil
	}

	simulate(t, options{net: lan}, func(c *cluster) {
		c.setDiskLatency(ms, c.initialMembers()...)
		var commits [3]atomic.Int64 // indexed by host
		var clients sync.WaitGroup
		for i := range 12 {
			clients.Go(func() {
				for {
					_, err := c.node(i%3).Update(context.Background(), engine.DedupID{}, nil, increment)
					if err != nil {
						if !errors.Is(err, errDone) {
							c.t.Errorf("Update at %s: %v", nodeName(i%3), err)
						}
						return
					}
					commits[i%3].Add(1)
				}
			})
		}
		clients.Wait()

		got := []int64{commits[0].Load(), commits[1].Load(), commits[2].Load()}
		if sum := got[0] + got[1] + got[2]; sum != total {
			c.t.Errorf("transactions committed across all nodes = %d, want %d", sum, total)
		}
		if slices.Min(got) < total/8 {
			c.t.Errorf("commits per node = %v, want at least %d each", got, total/8)
		}
	})
}

// A retried write returns its original result and does not overwrite a later write.
func TestRetriedWriteReturnsOriginalResult(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(c *cluster){
		"from the next leader": func(c *cluster) { c.must(c.stop(c.leader())) },
		"after a restart from snapshots": func(c *cluster) {
			last := c.node(c.leader()).Group.Report().Applied
			for range 2 * c.hosts[0].config.TrailingLogs {
				c.put(c.leader(), "other", nil)
			}
			for _, i := range c.initialMembers() {
				c.await(slowLimit, "the writes to be compacted out of the log", func() bool {
					c.put(i, "other", nil)
					return c.node(i).Status().Log.First > last
				})
			}
			c.restartAll(lan)
		},
	} {
		run(t, name, options{tune: frequentSnapshots}, func(c *cluster) {
			session, err := c.node(c.leader()).OpenSession(context.Background())
			c.must(err)

			writes := map[string]engine.Write{
				"session":   {DedupID: engine.DedupID{Session: session.ID, Sequence: 1}},
				"key":       {DedupID: engine.DedupID{Key: []byte("key")}},
				"both":      {DedupID: engine.DedupID{Session: session.ID, Sequence: 2, Key: []byte("both")}},
				"scoped":    {DedupID: engine.DedupID{Key: []byte("both"), Scope: []byte("me")}},
				"condition": {DedupID: engine.DedupID{Session: session.ID, Sequence: 3}, Cond: engine.IfExists()},
			}
			send := func(key string) engine.Result {
				w := writes[key]
				w.Key = []byte(key)
				w.Value = []byte("old")
				result, err := c.node(c.leader()).Do(context.Background(), w)
				c.must(err)
				return result
			}

			first := make(map[string]engine.Result)
			for key := range writes {
				first[key] = send(key)
				if first[key].Replayed {
					c.t.Errorf("the first write of %q was reported as a duplicate", key)
				}
				if got, want := first[key].Failed, key == "condition"; got != want {
					c.t.Errorf("first write of %q: precondition failed = %v, want %v", key, got, want)
				}
				c.put(c.leader(), key, []byte("new"))
			}

			interrupt(c)
			c.mustWrite(resumeLimit, "after the interruption")

			for key, want := range first {
				want.Replayed = true
				if diff := cmp.Diff(want, send(key), cmp.AllowUnexported(engine.Conflicts{})); diff != "" {
					c.t.Errorf("result of retrying the write of %q (-want +got):\n%s", key, diff)
				}
				c.mustRead(c.leader(), key, linearizable, "new")
			}
			c.settle(heartbeatTimeout)
		})
	}
}

// A removed node receives no more entries, so it would wait for the outcome until the write timed out, and
// so would its shutdown.
func TestForwardedWriteFailsOnceNodeLearnsOfItsRemoval(t *testing.T) {
	t.Parallel()
	patient := func(cfg *engine.Config) { cfg.WriteTimeout = time.Minute }
	simulate(t, options{tune: patient}, func(c *cluster) {
		leader, removed := c.leader(), c.followers()[0]
		n := c.node(removed)
		c.put(removed, "a", nil)

		// Only the leader's messages are lost, so it receives the write.
		c.cut(leader, removed)
		written := inBackground(func() error {
			_, err := n.Do(context.Background(), engine.Write{Key: []byte("a")})
			return err
		})
		c.must(c.node(leader).Group.RemoveMember(c.changeContext(), nodeName(removed)))
		time.Sleep(2500 * ms) // until raft has given up its last attempt to replicate to the node
		c.reset(removed)      // or the lost messages would be retransmitted
		c.heal()
		c.awaitReason(20*time.Second, removed, "removed")

		err := c.awaitResult(ms, "the forwarded write", written)
		c.wantError(err, consensus.ErrOutcomeUnknown, "out of service")
	})
}
