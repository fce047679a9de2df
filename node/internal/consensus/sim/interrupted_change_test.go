package sim

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
)

// In these scenarios, a fault strikes while a message of the leader, or its response, is on its way.

// crashUnheard kills a leader. What it has sent to one follower never arrives.
func (c *cluster) crashUnheard(leader, follower int) {
	c.cut(leader, follower)
	time.Sleep(10 * busy.roundTrip) // the other nodes receive it, even if it needs a new connection
	c.kill(leader)
	c.reset(leader)
	c.heal()
}

// The leader crashes during a removal, before the voter that stays has the entry. If the removed voter had
// it, that one would call no election, and would refuse its vote because of its longer log.
//
// Without withhold, this fails only in some runs: the leader usually closes its connections to the removed
// voter before raft has sent the entry.
func TestLeaderCrashesDuringARemoval(t *testing.T) {
	t.Parallel()
	simulate(t, setup{slow: busy}, func(c *cluster) {
		leader := c.leader()
		staying := c.followers()[0]
		removed := name(c.followers()[1])
		n := c.node(leader)
		inBackground(func() error { return n.Group.RemoveMember(context.Background(), removed) })
		c.within(heartbeatTimeout, "the entry of the removal", func() bool {
			_, isListed := c.listing(leader, removed)
			return !isListed
		})
		c.crashUnheard(leader, staying)
		c.mustWrite(afterReturn, "with two of three voters")
	})
}

// The leader crashes during a promotion, whose entry only the promoted node has. That node has the longest
// log, and needs the vote of a node that takes it for a learner.
func TestLeaderCrashesDuringAPromotion(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 2, slow: busy}, func(c *cluster) {
		leader := c.leader()
		uninformed := c.followers()[0]
		promoted := c.newcomer()
		c.start(promoted)
		c.within(2*joinLimit, "the entry of the promotion", func() bool {
			m, _ := c.listing(leader, name(promoted))
			return m.Voter
		})
		c.crashUnheard(leader, uninformed)
		if m, _ := c.listing(uninformed, name(promoted)); m.Voter {
			c.t.Fatal("the other voter knows of the promotion")
		}
		c.mustWrite(afterReturn, "with two of three voters")
	})
}

// Only the promoted node lacks the entry of its promotion. It takes itself for a learner, but the other voter
// needs its support.
func TestLeaderCrashesBeforeThePromotedNodeKnows(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 2, slow: busy}, func(c *cluster) {
		leader := c.leader()
		promoted := c.newcomer()
		c.start(promoted)
		c.within(2*joinLimit, "the entry of the promotion", func() bool {
			m, _ := c.listing(leader, name(promoted))
			return m.Voter
		})
		c.crashUnheard(leader, promoted)
		if m, _ := c.listing(promoted, name(promoted)); m.Voter {
			c.t.Fatal("the promoted node knows of its promotion")
		}
		c.mustWrite(pastRaftTimers+afterReturn, "with two of three voters") // a learner waits until raft forgets the leader
	})
}

// The response to the first append after a snapshot is lost, so the leader repeats the append. raft would
// reject it, and get the snapshot again.
func TestAppendAfterASnapshotIsRepeated(t *testing.T) {
	t.Parallel()
	bolt := uint64(slices.Index(consensus.LogStores(), "bolt")) // see TestThinLink
	simulate(t, setup{tune: snapshotsOften, seed: bolt}, func(c *cluster) {
		leader := c.leader()
		behind := c.fallBehind(0)
		c.putKeys(leader, 40)
		c.await(slowLimit, "a log without the first keys", func() bool { return c.node(leader).Status().Log.First > 20 })
		c.putKeys(leader, 3) // too few for another snapshot
		last := c.node(leader).Status().Log.Last
		c.set(busy)
		c.start(behind)
		c.within(2*catchUpLimit, "the append after the snapshot", func() bool { return c.node(behind).Status().Log.Last == last })
		c.resetFrom(leader, behind)
		c.put(leader, "a", nil)
		c.settle(2 * catchUpLimit)
		if installed := strings.Count(c.logs.String(), "Installed remote snapshot"); installed != 1 {
			c.t.Errorf("%d snapshots were installed, want 1", installed)
		}
	})
}
