package sim

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/txn"
)

// readRounds returns the number of times the leader has confirmed its leadership with the voters.
func (c *cluster) readRounds(leader int) int {
	return c.counter("dengine_node_read_rounds_total", leader)
}

// An acknowledged write is immediately visible on every node, and concurrent reads share
// confirmation rounds.
func TestLinearizableReadsAreFreshAndBatched(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		for i := range 20 {
			c.put(leader, "a", fmt.Append(nil, i))
			for j := range 3 {
				c.mustRead((i+j)%3, "a", linearizable, fmt.Sprint(i))
			}
		}

		before := c.readRounds(leader)
		var reads sync.WaitGroup
		for i := range 300 {
			reads.Go(func() {
				if got, err := c.get(i%3, "a", linearizable); got != "19" {
					c.t.Errorf("linearizable read on %s = %q (error: %v), want the latest value, 19", nodeName(i%3), got, err)
				}
			})
		}
		reads.Wait()

		if rounds := c.readRounds(leader) - before; rounds > 2 { // one round for the first reads and one for the rest
			c.t.Errorf("the leader ran %d read-index rounds for concurrent reads, want at most 2", rounds)
		}
	})
}

// raft only tells followers about a commit in its next append, which this test delays by an hour. A
// follower should fetch the commit index from the leader instead of making reads wait.
func TestFollowerReadDoesNotWaitForNextAppend(t *testing.T) {
	t.Parallel()
	simulate(t, options{tune: func(cfg *engine.Config) { cfg.CommitTimeout = time.Hour }}, func(c *cluster) {
		leader := c.leader()
		for i := range 8 {
			c.put(leader, "a", fmt.Append(nil, i))
			opts := linearizable
			if i >= 4 {
				opts = engine.ReadOptions{Level: engine.Eventual, MinIndex: c.node(leader).Group.Report().Applied}
			}

			start := time.Now()
			c.mustRead(c.followers()[i%2], "a", opts, fmt.Sprint(i))
			if took := time.Since(start); took > 2*ms { // a round trip takes at most 0.2 ms
				c.t.Errorf("read %d took %v, want at most 2ms", i, took)
			}
		}
	})
}

// Followers should fetch the commit index even if there are no reads or further writes. Waiting for
// raft's next append would take a tenth of the heartbeat timeout.
func TestIdleFollowersApplyWritePromptly(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		for range 5 {
			c.put(leader, "a", nil)
			time.Sleep(2 * c.hosts[leader].config.CommitTimeout)
			for _, i := range c.followers() {
				if got, want := c.node(i).AppliedIndex(), c.node(leader).AppliedIndex(); got != want {
					c.t.Errorf("applied index on %s = %d, want %d", nodeName(i), got, want)
				}
			}
		}
	})
}

// A follower with an active watch polls the leader's commit index continuously. If it cannot
// connect, each request fails immediately, which must not turn into a busy loop.
func TestWatchDoesNotSpinWhenLeaderIsUnreachable(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		follower := c.followers()[0]
		errFound := errors.New("the key exists")
		watched := inBackground(func() error {
			return c.node(follower).Watch(context.Background(), false, func(tx *txn.Tx) error {
				if _, exists := tx.Get("a"); !exists {
					return engine.ErrNotYet
				}
				return errFound
			})
		})
		time.Sleep(10 * ms) // let the watch read the key

		c.refuse(follower, leader)
		c.resetFrom(follower, leader)
		c.awaitReason(slowLimit, follower, "cannot connect to leader")
		c.put(leader, "a", nil)
		time.Sleep(heartbeatTimeout)

		c.heal()
		c.wantError(c.awaitResult(slowLimit, "Watch", watched), errFound)
	})
}

// If a follower and the leader together form a majority, the follower's read doesn't need a
// confirmation round. Learners don't vote, so this shortcut does not apply to them.
func TestFollowerCountsTowardsQuorumForItsOwnRead(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name       string
		nodes      int
		isLearner  bool
		needsRound bool
	}{{"two of three", 3, false, false}, {"two of five", 5, false, true}, {"a learner", 3, true, true}} {
		run(t, tc.name, options{nodes: tc.nodes}, func(c *cluster) {
			leader := c.leader()
			reader := c.followers()[0]
			if tc.isLearner {
				reader = c.addLearner()
			}
			c.put(leader, "a", []byte("v"))

			before := c.readRounds(leader)
			c.mustRead(reader, "a", linearizable, "v")
			rounds := c.readRounds(leader) - before
			if tc.needsRound && rounds <= 0 {
				c.t.Errorf("the leader ran %d read-index rounds for another node's read, want at least 1", rounds)
			}
			if !tc.needsRound && rounds > 0 {
				c.t.Errorf("the leader ran %d read-index rounds for another node's read, want 0", rounds)
			}
		})
	}
}

// The state machine does not execute membership changes. If the log ends with one, reads must not
// block waiting for another entry.
func TestReadDoesNotBlockAfterMembershipChange(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		removed := c.followers()[0]
		c.put(leader, "a", []byte("v"))
		c.must(c.node(leader).Group.RemoveMember(context.Background(), nodeName(removed)))

		start := time.Now()
		for _, i := range without(c.running(), removed) {
			c.mustRead(i, "a", linearizable, "v")
		}
		if took := time.Since(start); took > 10*ms {
			c.t.Errorf("reads after a membership change took %v, want at most 10ms", took)
		}
	})
}

// A partitioned node rejects reads whose consistency it cannot guarantee, and says why.
func TestPartitionedNodeRejectsReadsThatMustBeFresh(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		follower := c.followers()[0]
		bounded := engine.ReadOptions{Level: engine.Eventual, MaxStaleness: 100 * ms}
		c.put(c.leader(), "a", []byte("v"))
		c.mustRead(follower, "a", linearizable, "v")

		c.partition(follower, c.initialMembers()...)
		c.mustRead(follower, "a", bounded, "v")

		time.Sleep(bounded.MaxStaleness)
		if _, err := c.get(follower, "a", bounded); !errors.Is(err, engine.ErrTooStale) {
			c.t.Errorf("bounded-staleness read on a partitioned follower returned %v, want ErrTooStale", err)
		}
		if _, err := c.get(follower, "a", linearizable); !errors.Is(err, consensus.ErrNoLeader) {
			c.t.Errorf("linearizable read on a partitioned follower returned %v, want ErrNoLeader", err)
		}
		c.mustRead(follower, "a", eventual, "v")
	})
}

// A follower that cannot dial the leader still receives appends, because the leader opens those
// connections. It should report the problem without waiting for a client request, and fail
// linearizable reads immediately.
func TestFollowerReportsUnreachableLeader(t *testing.T) {
	t.Parallel()
	for name, impair := range map[string]func(c *cluster, follower, leader int){
		"dropped": func(c *cluster, follower, leader int) { c.block(follower, leader) },
		"refused": func(c *cluster, follower, leader int) {
			c.refuse(follower, leader)
			c.resetFrom(follower, leader)
		},
	} {
		run(t, name, options{}, func(c *cluster) {
			leader := c.leader()
			term := c.term()
			follower := c.followers()[0]
			rpcTimeout := c.node(follower).Config().RPCTimeout
			c.put(leader, "a", []byte("v"))

			impair(c, follower, leader)
			address := hostAddr(leader, raftPort) + ": "
			reason := fmt.Sprintf("node %s cannot connect to leader %s at %s", nodeName(follower), nodeName(leader), address)
			c.awaitReason(2*rpcTimeout, follower, reason)

			r := c.node(follower).Group.Report()
			for field, got := range map[string]bool{"Ready": r.Ready, "Replica": r.Replica, "Following": r.Following} {
				if got {
					c.t.Errorf("a follower that cannot dial the leader reports %s = true, want false", field)
				}
			}
			if r.Leader.ID != nodeName(leader) {
				c.t.Errorf("the follower reports leader %q, want %q", r.Leader.ID, nodeName(leader))
			}

			time.Sleep(20 * ms) // an in-flight round only notices on its next retry
			start := time.Now()
			_, err := c.get(follower, "a", linearizable)
			c.wantError(err, consensus.ErrLeaderUnreachable, reason)
			if took := time.Since(start); took > 0 {
				c.t.Errorf("linearizable read took %v, want it to fail immediately", took)
			}

			c.mustRead(follower, "a", eventual, "v")
			failed := c.node(follower).Group.Unreachable()
			if len(failed) != 1 {
				c.t.Errorf("peers that the follower cannot reach = %v, want only the leader", failed)
			}
			if got := failed[nodeName(leader)]; !strings.HasPrefix(got, address) {
				c.t.Errorf("error connecting to the leader = %q, want prefix %q", got, address)
			}

			c.heal()
			c.reset(follower)
			c.awaitReady(2*rpcTimeout, follower)
			c.mustRead(follower, "a", linearizable, "v")
			c.checkLeader(leader, term)
		})
	}
}

// A restarted node has stale state, so it must not report that it is ready until it has caught up.
func TestRestartedNodeIsNotReadyUntilCaughtUp(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: wan}, func(c *cluster) {
		leader := c.leader()
		follower := c.followers()[0]
		c.setDiskLatency(5*ms, follower)
		for i := range 3 {
			c.kill(follower)
			c.put(leader, "a", fmt.Append(nil, i))
			c.start(follower)
			c.awaitPrecisely(resumeLimit, "the follower to be ready", func() bool { return c.node(follower).Group.Report().Ready })
			c.mustRead(follower, "a", eventual, fmt.Sprint(i))
		}
	})
}

// A node that restarts without a majority cannot tell which of its entries are committed. It must
// fail reads rather than report an acknowledged key as missing.
func TestRestartedNodeRejectsReadsUntilCaughtUp(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		c.put(0, "a", []byte("v"))
		c.kill(c.initialMembers()...)
		c.start(0)

		_, err := c.get(0, "a", eventual)
		c.wantError(err, consensus.ErrStarting, "it has no known leader")
		if _, err := c.node(0).Reader(context.Background(), eventual); !errors.Is(err, consensus.ErrStarting) {
			c.t.Errorf("opening a reader on a node that has not caught up: error = %v, want ErrStarting", err)
		}

		c.start(1)
		c.awaitPrecisely(heartbeatTimeout, "a read to succeed", func() bool {
			got, err := c.get(0, "a", eventual)
			if err == nil && got != "v" {
				c.t.Fatalf("read on a restarted node = %q, want the stored value v or an error", got)
			}
			return err == nil
		})
	})
}

// An out-of-service node may never be updated again, so reads and watches on it must fail.
func TestRemovedNodeAbortsItsWatchesAndTransactions(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		removed := c.followers()[0]
		n := c.node(removed)
		notYet := func(tx *txn.Tx) error {
			tx.Get("a")
			return engine.ErrNotYet
		}
		watched := inBackground(func() error { return n.Watch(context.Background(), false, notYet) })
		updated := inBackground(func() error {
			_, err := n.Update(context.Background(), engine.DedupID{}, nil, notYet)
			return err
		})
		time.Sleep(10 * ms) // let both calls read the key

		c.must(c.node(c.leader()).Group.RemoveMember(context.Background(), nodeName(removed)))

		errWatch := c.awaitResult(maxRaftTimeout, "Watch", watched)
		errUpdate := c.awaitResult(ms, "Update", updated)
		c.wantError(errWatch, consensus.ErrOutOfService)
		c.wantError(errUpdate, consensus.ErrOutOfService)
		c.wantError(n.ViewLocal(func(*txn.Tx) error { return nil }), consensus.ErrOutOfService)
	})
}
