package upstream

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// With a log store that allows gaps, a node keeps its last TrailingLogs entries when it installs a
// snapshot, even if they were never committed. As the leader, it sends them to a lagging follower,
// which applies them. This takes a full batch of such entries, because a batch that reaches the gap
// makes the leader send a snapshot instead.
//
//  1. A leads five nodes. E crashes with a log that ends at index N.
//  2. A is partitioned and stores 64 writes after N that reach no other node.
//  3. B is elected, commits more entries and compacts its log. A rejoins and installs B's snapshot,
//     but keeps the 64 entries.
//  4. A becomes the leader again, and E restarts.
//  5. A sends E the 64 entries with the current commit index, and E applies them.
//  6. A crashes before it sends E a snapshot. The next leader repairs E's log, but not its state
//     machine.
//
// To fix this in raft, discard the whole log unless it contains the snapshot's last entry with the
// same term, as in figure 13 of the Raft paper, and reset the last log index and term accordingly.
// https://github.com/hashicorp/raft/issues/697 reports a livelock with the same cause.
func TestLeaderReplicatesEntriesThatWereNeverCommitted(t *testing.T) {
	t.Parallel()

	// reelect makes a the leader again after it has lost some uncommitted writes, and then lets it
	// send one append to e, whose log ends just before those writes.
	reelect := func(c *cluster, uncommitted int) {
		c.elect("a")
		c.write("a", "owner=alice")
		time.Sleep(time.Second)
		c.crash("e")

		c.partition("a", "b", "c", "d")
		for range uncommitted {
			c.nodes["a"].Apply([]byte("owner=mallory"), 0)
		}

		c.elect("b")
		c.compact("b")
		c.heal()
		c.write("b", "later=yes")
		c.waitUntil("a has caught up", func() bool { return c.nodes["a"].state.get("later") == "yes" })
		c.wantValue("owner", "alice", "a")

		c.transfer("b", "a")
		c.elect("a")
		c.must(c.nodes["a"].Barrier(0).Error())
		c.start("e")
		c.waitUntil("e has applied something", func() bool { return c.nodes["e"].state.get("owner") != "" })
	}
	fullBatch := raft.DefaultConfig().MaxAppendEntries

	run(t, "a snapshot repairs the follower", "a b c d e", func(t *testing.T, c *cluster) {
		reelect(c, fullBatch)
		c.wantValue("owner", "mallory", "e")
		time.Sleep(settleTime)
		c.wantValue("owner", "alice", "e")
	})

	run(t, "the replicas diverge if the leader crashes first", "a b c d e", func(t *testing.T, c *cluster) {
		reelect(c, fullBatch)
		c.crash("a")
		c.elect("c") // has not compacted its log
		time.Sleep(settleTime)
		c.wantValue("later", "yes", "b", "c", "d", "e")
		c.wantValue("owner", "alice", "b", "c", "d")
		c.wantValue("owner", "mallory", "e")
	})

	run(t, "control: less than a batch", "a b c d e", func(t *testing.T, c *cluster) {
		reelect(c, fullBatch-1)
		c.wantValue("owner", "alice", "e")
	})

	run(t, "control: monotonic log", "a b c d e", func(t *testing.T, c *cluster) {
		reelect(c, fullBatch)
		c.wantValue("owner", "alice", "e")
	}, monotonicLog)
}
