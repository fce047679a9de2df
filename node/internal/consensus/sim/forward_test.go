package sim

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

// busy is a network on which a client's writes are nearly always under way, and yet few.
var busy = conditions{roundTrip: 10 * ms}

// addDuring makes clients at some nodes add 1 to a key, without a deduplication id, while disturb runs.
// Each write must succeed, and must be executed once. disturb can wait for further writes of all clients.
func (c *cluster) addDuring(hosts []int, disturb func(awaitWrites func(limit time.Duration))) {
	c.t.Helper()
	var added [6]atomic.Int64 // by client
	var clients sync.WaitGroup
	running, stop := context.WithCancel(context.Background())
	defer clients.Wait()
	defer stop()
	for i := range added {
		n := c.node(hosts[i%len(hosts)])
		clients.Go(func() {
			for ; running.Err() == nil; time.Sleep(time.Duration(i) * ms) {
				add := &kv.Txn{Changes: []kv.Change{{Kind: kv.ChangeAdd, Key: []byte("n"), Delta: 1}}}
				if _, err := n.Do(context.Background(), engine.Write{Txn: add}); err != nil {
					c.t.Errorf("client %d: %v", i, err)
					return
				}
				added[i].Add(1)
			}
		})
	}
	disturb(func(limit time.Duration) {
		c.t.Helper()
		for i := range added {
			before := added[i].Load()
			c.within(limit, fmt.Sprint("a write of client ", i), func() bool { return added[i].Load() > before })
		}
	})
	stop()
	clients.Wait()
	var sum int64
	for i := range added {
		sum += added[i].Load()
	}
	c.mustRead(hosts[0], "n", linearizable, fmt.Sprint(sum))
}

// A follower's connection breaks while the leader stays. The follower finds out what became of each
// write.
func TestForwardingOverBrokenConnections(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: busy}, func(c *cluster) {
		leader := c.leader()
		follower := c.followers()[0]
		c.addDuring([]int{follower}, func(awaitWrites func(time.Duration)) {
			for range 8 {
				time.Sleep(c.between(0, 2*busy.roundTrip))
				c.resetFrom(follower, leader)
				awaitWrites(afterReturn)
			}
		})
	})
}

// Writes at any node are executed once while the leadership is transferred.
func TestForwardingAcrossLeaders(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: busy}, func(c *cluster) {
		c.addDuring(c.initialMembers(), func(awaitWrites func(time.Duration)) {
			for range 4 {
				c.check(c.node(c.leader()).Group.TransferLeadership(context.Background(), ""))
				awaitWrites(afterReturn)
			}
		})
	})
}

// A leader that is cut off has writes in its log that are never committed. It learns that from the next
// leader's entries, and sends the writes there.
func TestForwardingAfterLostEntries(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: busy}, func(c *cluster) {
		old := c.leader()
		followers := c.followers()
		c.addDuring([]int{old, followers[0]}, func(awaitWrites func(time.Duration)) {
			awaitWrites(afterReturn)
			c.separate(old, followers...)
			c.await(heartbeatTimeout+afterReturn, "the next leader", func() bool { return c.leader() != old && c.leader() >= 0 })
			c.heal()
			c.reset(old) // sooner than the packets would be sent again
			awaitWrites(heartbeatTimeout)
		})
	})
}

// Transactions of all nodes on one key all succeed, and the nodes take turns.
func TestHotKey(t *testing.T) {
	t.Parallel()
	const total = 120
	errEnough := errors.New("enough")
	increment := func(tx *txn.Tx) error {
		text, _ := tx.Get("n")
		n, _ := strconv.Atoi(text) // 0 at first
		if n == total {
			return errEnough
		}
		tx.Change(kv.Change{Key: []byte("n"), Value: fmt.Append(nil, n+1)})
		return nil
	}
	simulate(t, setup{slow: lan}, func(c *cluster) {
		c.slowDisks(ms, c.initialMembers()...)
		var commits [3]atomic.Int64 // by host
		var clients sync.WaitGroup
		for i := range 12 {
			clients.Go(func() {
				for {
					_, err := c.node(i%3).Update(context.Background(), engine.DedupID{}, nil, increment)
					if err != nil {
						if !errors.Is(err, errEnough) {
							c.t.Errorf("Update at %s: %v", name(i%3), err)
						}
						return
					}
					commits[i%3].Add(1)
				}
			})
		}
		clients.Wait()
		got := []int64{commits[0].Load(), commits[1].Load(), commits[2].Load()}
		if got[0]+got[1]+got[2] != total || min(got[0], got[1], got[2]) < total/8 {
			c.t.Errorf("commits by node = %v, want %d in total, and about a third each", got, total)
		}
	})
}

// A write that is sent again gets its stored result, and does not undo a later write.
func TestRepeatedWriteGetsItsResult(t *testing.T) {
	t.Parallel()
	for title, interrupt := range map[string]func(c *cluster){
		"from the next leader": func(c *cluster) { c.check(c.stop(c.leader())) },
		"after a restart from snapshots": func(c *cluster) {
			last := c.node(c.leader()).Group.Report().Applied
			for range 2 * c.hosts[0].config.TrailingLogs {
				c.put(c.leader(), "other", nil)
			}
			for _, i := range c.initialMembers() {
				c.await(slowLimit, "a log without the writes", func() bool {
					c.put(i, "other", nil)
					return c.node(i).Status().Log.First > last
				})
			}
			c.restartAll(lan)
		},
	} {
		run(t, title, setup{tune: snapshotsOften}, func(c *cluster) {
			session, err := c.node(c.leader()).OpenSession(context.Background())
			c.check(err)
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
				c.check(err)
				return result
			}
			first := make(map[string]engine.Result)
			for key := range writes {
				first[key] = send(key)
				if got := first[key]; got.Replayed || got.Failed != (key == "condition") {
					c.t.Errorf("the first write of %s has the result %+v", key, got)
				}
				c.put(c.leader(), key, []byte("new"))
			}
			interrupt(c)
			c.mustWrite(afterReturn, "after the interruption")
			for key, want := range first {
				want.Replayed = true
				if got := send(key); !reflect.DeepEqual(got, want) {
					c.t.Errorf("the repeated write of %s has the result %+v, want %+v", key, got, want)
				}
				c.mustRead(c.leader(), key, linearizable, "new")
			}
			c.settle(heartbeatTimeout)
		})
	}
}
