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
