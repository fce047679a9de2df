package upstream

import (
	"testing"
	"time"
)

// NetworkTransport handles heartbeats outside raft's main loop. If one arrives while the main loop
// is writing a later term, its own term is written second. The node then follows the old leader,
// although it has voted for the next one.
//
// Antithesis found other consequences of this race; see
// https://github.com/hashicorp/raft/issues/695.
func TestHeartbeatMovesTermBackwards(t *testing.T) {
	t.Parallel()

	// voteDuringHeartbeat has c, which is still in term 1, vote for b in term 3. While c is writing
	// that term, it receives its first heartbeat from a, the leader of term 2.
	voteDuringHeartbeat := func(c *cluster) {
		voter := c.nodes["c"]
		c.intercept(dropVoteRequests("a", "c"))
		c.hold("a", "c")
		c.elect("a")
		c.write("a", "owner=alice")
		time.Sleep(time.Second)

		voter.disk.termWrites.block()
		c.transfer("a", "b")
		c.partition("a", "b")
		c.waitUntil("c is writing term 3", voter.disk.termWrites.hasWaiters)
		c.release("a", "c")
		time.Sleep(latency)
		voter.disk.termWrites.unblock()

		c.elect("b")
		c.partition("b", "c")
		time.Sleep(2 * time.Second) // a gives up the transfer
	}

	run(t, "an acknowledged write is lost", "a b c", func(t *testing.T, c *cluster) {
		voteDuringHeartbeat(c)
		if term := c.nodes["c"].CurrentTerm(); term != 2 {
			t.Fatalf("term of c after its vote in term 3 = %d, want 2", term)
		}
		c.write("a", "owner=bob")

		c.crash("a")
		c.heal()
		c.elect("b")
		c.start("a")
		c.write("b", "later=yes")
		time.Sleep(settleTime)
		c.wantValue("later", "yes", "a", "b", "c")
		c.wantValue("owner", "alice", "a", "b")
	})

	run(t, "control: heartbeats go through the main loop", "a b c", func(t *testing.T, c *cluster) {
		c.nodes["c"].transport.SetHeartbeatHandler(nil)
		voteDuringHeartbeat(c)
		if term := c.nodes["c"].CurrentTerm(); term != 3 {
			t.Errorf("term of c after its vote in term 3 = %d, want 3", term)
		}
		c.wantWriteFails("a", "owner=bob")
	})
}
