package upstream

import (
	"testing"
	"time"
)

// A follower commits up to the end of its own log, not up to the last entry that an append verified.
//
// Usually this does no harm, because the first append that a follower accepts also overwrites its
// conflicting entries. But a leader chooses the last entry to send before it backs off, and reads
// its commit index afterwards. If its first log write is slow, it can therefore send an empty append
// with a commit index beyond the previous entry.
//
//  1. Leader A is partitioned, stores a write at index N that reaches no other node, and crashes.
//  2. B is elected. Its no-op, also at index N, takes 2.5 s to reach its disk. Meanwhile its
//     appends to A fail, and it backs off with N-1 as the last index to send.
//  3. B commits the no-op with C, and A restarts.
//  4. B sends A an append with no entries, PrevLogEntry N-1 and a commit index of at least N.
//  5. A applies its own entry N. The entry is overwritten later, but its effect remains.
//
// To fix this in raft, limit the new commit index to "a.PrevLogEntry + len(a.Entries)", and never
// lower it.
func TestFollowerAppliesUncommittedEntry(t *testing.T) {
	t.Parallel()

	// rejoin lets a leader crash with an entry that no other node has. It restarts when the next
	// leader has finished its first log write, which takes firstWrite.
	rejoin := func(c *cluster, firstWrite time.Duration) {
		b := c.nodes["b"]
		c.elect("a")
		c.write("a", "owner=alice")
		time.Sleep(time.Second)

		c.partition("a", "b", "c")
		c.wantWriteFails("a", "owner=mallory")
		c.crash("a")
		c.heal()

		b.disk.logWrites.block()
		c.elect("b")
		time.Sleep(firstWrite)
		b.disk.logWrites.unblock()
		c.t.Logf("b finishes its first log write after %v", firstWrite)
		c.start("a")

		c.write("b", "later=yes")
		time.Sleep(settleTime)
		c.wantValue("later", "yes", "a", "b", "c")
	}

	run(t, "the replicas diverge if the write is slow", "a b c", func(t *testing.T, c *cluster) {
		rejoin(c, 2500*time.Millisecond)
		c.wantValue("owner", "alice", "b", "c")
		c.wantValue("owner", "mallory", "a")
	})

	run(t, "control: the write is fast", "a b c", func(t *testing.T, c *cluster) {
		rejoin(c, 10*time.Millisecond)
		c.wantValue("owner", "alice", "a", "b", "c")
	})
}
