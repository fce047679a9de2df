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

// readRounds returns how often a leader has asked the voters whether it still leads.
func (c *cluster) readRounds(leader int) int {
	return c.counter("dengine_node_read_rounds_total", leader)
}

// Each node sees an acknowledged write at once, and reads that arrive together share their rounds.
func TestLinearizableReads(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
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
					c.t.Errorf("a read at %s = %q, %v, want 19", name(i%3), got, err)
				}
			})
		}
		reads.Wait()
		if rounds := c.readRounds(leader) - before; rounds > 2 { // one for the first reads, and one for the rest
			c.t.Errorf("the leader ran %d rounds for reads that arrived together, want at most 2", rounds)
		}
	})
}

// raft tells followers that an entry is committed only with its next append, here after an hour. A read at
// a follower gets the commit index from the leader.
func TestReadAfterALoneWriteWaitsForNoAppend(t *testing.T) {
	t.Parallel()
	simulate(t, setup{tune: func(cfg *engine.Config) { cfg.CommitTimeout = time.Hour }}, func(c *cluster) {
		leader := c.leader()
		for i := range 8 {
			c.put(leader, "a", fmt.Append(nil, i))
			o := linearizable
			if i >= 4 {
				o = engine.ReadOptions{Level: engine.Eventual, MinIndex: c.node(leader).Group.Report().Applied}
			}
			began := time.Now()
			c.mustRead(c.followers()[i%2], "a", o, fmt.Sprint(i))
			if took := time.Since(began); took > 2*ms { // a round trip takes at most 0.2 ms
				c.t.Errorf("read %d took %v, want at most 2ms", i, took)
			}
		}
	})
}

// Without reads and further writes, followers ask the leader what is committed. raft's next append would
// come after a tenth of the heartbeat timeout.
func TestFollowersLearnOfALoneWrite(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		for range 5 {
			c.put(leader, "a", nil)
			time.Sleep(2 * c.hosts[leader].config.CommitTimeout)
			for _, i := range c.followers() {
				if got, want := c.node(i).AppliedIndex(), c.node(leader).AppliedIndex(); got != want {
					c.t.Errorf("%s has applied entry %d, want %d", name(i), got, want)
				}
			}
		}
	})
}

// A follower at which a read waits for a change asks for the commit index without pauses. If it cannot
// connect to the leader, each question fails at once, and must not be repeated in a busy loop.
func TestWatchAtAFollowerThatCannotAskTheLeader(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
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
		time.Sleep(10 * ms) // until it has read the key
		c.refuse(follower, leader)
		c.resetFrom(follower, leader)
		c.awaitReason(slowLimit, follower, "cannot connect to leader")
		c.put(leader, "a", nil)
		time.Sleep(heartbeatTimeout)
		c.heal()
		c.wantError(c.resultWithin(slowLimit, "Watch", watched), errFound)
	})
}

// A leader runs no round for a follower's read if both together are a majority. The check of a learner
// proves nothing, because a learner does not vote.
func TestFollowerConfirmsItsLeader(t *testing.T) {
	t.Parallel()
	for _, s := range []struct {
		title      string
		nodes      int
		isLearner  bool
		needsRound bool
	}{{"two of three", 3, false, false}, {"two of five", 5, false, true}, {"a learner", 3, true, true}} {
		run(t, s.title, setup{nodes: s.nodes}, func(c *cluster) {
			leader := c.leader()
			reader := c.followers()[0]
			if s.isLearner {
				reader = c.addLearner()
			}
			c.put(leader, "a", []byte("v"))
			before := c.readRounds(leader)
			c.mustRead(reader, "a", linearizable, "v")
			if rounds := c.readRounds(leader) - before; (rounds > 0) != s.needsRound {
				c.t.Errorf("the leader ran %d rounds, want any: %v", rounds, s.needsRound)
			}
		})
	}
}

// Reads do not wait for another entry if the last one is a change of the members, which the state machine
// does not execute.
func TestReadAfterChangeOfMembers(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		removed := c.followers()[0]
		c.put(leader, "a", []byte("v"))
		c.check(c.node(leader).Group.RemoveMember(context.Background(), name(removed)))
		began := time.Now()
		for _, i := range without(c.running(), removed) {
			c.mustRead(i, "a", linearizable, "v")
		}
		if took := time.Since(began); took > 10*ms {
			c.t.Errorf("the reads took %v, want at most 10ms", took)
		}
	})
}

// A node that is cut off rejects the reads whose consistency it cannot guarantee, and gives the reason.
func TestReadsOfANodeThatIsCutOff(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		follower := c.followers()[0]
		bounded := engine.ReadOptions{Level: engine.Eventual, MaxStaleness: 100 * ms}
		c.put(c.leader(), "a", []byte("v"))
		c.mustRead(follower, "a", linearizable, "v")
		c.separate(follower, c.initialMembers()...)
		c.mustRead(follower, "a", bounded, "v")
		time.Sleep(bounded.MaxStaleness)
		if _, err := c.get(follower, "a", bounded); !errors.Is(err, engine.ErrTooStale) {
			c.t.Errorf("a read of bounded staleness = %v, want ErrTooStale", err)
		}
		if _, err := c.get(follower, "a", linearizable); !errors.Is(err, consensus.ErrNoLeader) {
			c.t.Errorf("a linearizable read = %v, want ErrNoLeader", err)
		}
		c.mustRead(follower, "a", eventual, "v")
	})
}

// A follower gets the leader's appends over connections that the leader has opened. If it cannot connect to
// the leader itself, it reports that before any client asks, and its linearizable reads fail at once.
func TestFollowerThatCannotConnectToItsLeader(t *testing.T) {
	t.Parallel()
	for title, impair := range map[string]func(c *cluster, follower, leader int){
		"dropped": func(c *cluster, follower, leader int) { c.block(follower, leader) },
		"refused": func(c *cluster, follower, leader int) {
			c.refuse(follower, leader)
			c.resetFrom(follower, leader)
		},
	} {
		run(t, title, setup{}, func(c *cluster) {
			leader := c.leader()
			term := c.term()
			follower := c.followers()[0]
			rpcTimeout := c.node(follower).Config().RPCTimeout
			c.put(leader, "a", []byte("v"))
			impair(c, follower, leader)
			address := addressOf(leader, raftPort) + ": "
			reason := fmt.Sprintf("node %s cannot connect to leader %s at %s", name(follower), name(leader), address)
			c.await(2*rpcTimeout, "the reason "+reason, func() bool { return strings.Contains(c.node(follower).Group.Report().Reason, reason) })
			if r := c.node(follower).Group.Report(); r.Ready || r.Replica || r.Following || r.Leader.ID != name(leader) {
				c.t.Errorf("the follower reports %+v, want its leader, and neither ready, replica nor following", r)
			}
			time.Sleep(20 * ms) // a round that is under way notices it when it repeats its request
			began := time.Now()
			_, err := c.get(follower, "a", linearizable)
			if took := time.Since(began); !errors.Is(err, consensus.ErrLeaderUnreachable) || !strings.Contains(err.Error(), reason) || took > 0 {
				c.t.Errorf("a linearizable read = %v after %v, want ErrLeaderUnreachable with %q at once", err, took, reason)
			}
			c.mustRead(follower, "a", eventual, "v")
			if failed := c.node(follower).Group.Unreachable(); len(failed) != 1 || !strings.HasPrefix(failed[name(leader)], address) {
				c.t.Errorf("Unreachable = %v, want only the leader, with its address", failed)
			}

			c.heal()
			c.reset(follower)
			c.awaitReady(2*rpcTimeout, follower)
			c.mustRead(follower, "a", linearizable, "v")
			c.checkLeader(leader, term)
		})
	}
}

// After a start, a node has an old state. It is not ready before it has caught up.
func TestNodeThatStartsIsNotReady(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: busy}, func(c *cluster) {
		leader := c.leader()
		follower := c.followers()[0]
		c.slowDisks(5*ms, follower)
		for i := range 3 {
			c.kill(follower)
			c.put(leader, "a", fmt.Append(nil, i))
			c.start(follower)
			c.within(afterReturn, "the follower to be ready", func() bool { return c.node(follower).Group.Report().Ready })
			c.mustRead(follower, "a", eventual, fmt.Sprint(i))
		}
	})
}

// A node that has restarted without a majority does not know which entries of its log are committed. No
// read may report that an acknowledged key does not exist.
func TestNodeThatHasNotCaughtUpServesNoRead(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		c.put(0, "a", []byte("v"))
		c.kill(c.initialMembers()...)
		c.start(0)
		if _, err := c.get(0, "a", eventual); !errors.Is(err, consensus.ErrStarting) || !strings.Contains(err.Error(), "it has no known leader") {
			c.t.Errorf("Get = %v, want ErrStarting, because the node knows no leader", err)
		}
		if _, err := c.node(0).Reader(context.Background(), eventual); !errors.Is(err, consensus.ErrStarting) {
			c.t.Errorf("Reader = %v, want ErrStarting", err)
		}
		c.start(1)
		c.within(heartbeatTimeout, "a read", func() bool {
			got, err := c.get(0, "a", eventual)
			if err == nil && got != "v" {
				c.t.Fatalf("Get = %q, want v or an error", got)
			}
			return err == nil
		})
	})
}

// The state of a node that is out of service may never change again, so nothing may read or await it.
func TestWaitsEndOutOfService(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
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
		time.Sleep(10 * ms) // until both have read the key
		c.check(c.node(c.leader()).Group.RemoveMember(context.Background(), name(removed)))
		errWatch := c.resultWithin(pastRaftTimers, "Watch", watched)
		errUpdate := c.resultWithin(ms, "Update", updated)
		for _, err := range []error{errWatch, errUpdate, n.ViewLocal(func(*txn.Tx) error { return nil })} {
			if !errors.Is(err, consensus.ErrOutOfService) {
				c.t.Errorf("error = %v, want ErrOutOfService", err)
			}
		}
	})
}
