package upstream

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// replaceLeader lists two ways in which b can replace a before a's lease of 500 ms has expired.
// Each calls delay just before a stops hearing from the other voters.
var replaceLeader = map[string]func(c *cluster, delay func()){
	"after a leadership transfer": func(c *cluster, delay func()) {
		delay()
		c.transfer("a", "b")
		c.partition("a", "b")
		c.elect("b")
	},

	// A node that has just restarted does not know of a leader, so it grants its vote immediately.
	"after a follower restarts": func(c *cluster, delay func()) {
		var preVotes gate
		preVotes.block()
		defer preVotes.unblock()
		c.intercept(func(m message) error {
			if _, ok := m.request.(*raft.RequestPreVoteRequest); ok && m.to == "c" {
				preVotes.wait()
			}
			return m.send()
		})

		c.partition("a", "b")
		c.allowPreVotes("b")
		c.waitUntil("b asks for a pre-vote", preVotes.hasWaiters)

		delay()
		c.hold("a", "c")
		c.restart("c")
		preVotes.unblock()
		c.elect("b")
	},
}

// startWithOwner makes a the leader and waits for all nodes to apply a first write.
func startWithOwner(c *cluster) {
	c.elect("a")
	c.write("a", "owner=alice")
	c.must(c.nodes["a"].Barrier(0).Error())
	time.Sleep(time.Second)
}

// VerifyLeader counts a response that a follower sent before the call. The old leader then returns
// a value that was overwritten before the read began.
//
//  1. A leads B and C. C responds to a heartbeat, but the response is delayed.
//  2. A transfers leadership to B and is then cut off from it. B wins with C's vote and
//     acknowledges a write.
//  3. A client calls VerifyLeader on A.
//  4. The delayed response arrives and the call succeeds, although A doesn't have the write.
//
// verifyLeader registers its future with every replication goroutine, and notifyAll counts the next
// successful response. raft could register it with voters only, take the pending futures before
// sending a request, and let the response count for just those.
func TestVerifyLeaderCountsEarlierResponses(t *testing.T) {
	t.Parallel()
	for name, replace := range replaceLeader {
		run(t, name, "a b c", func(t *testing.T, c *cluster) {
			startWithOwner(c)
			replace(c, func() {
				c.hold("c", "a")
				time.Sleep(210 * time.Millisecond) // until a heartbeat has been answered
			})
			c.write("b", "owner=bob")

			verified := c.nodes["a"].VerifyLeader()
			time.Sleep(latency)
			c.release("c", "a")
			c.must(verified.Error())
			t.Log("VerifyLeader succeeds on a")
			c.wantValue("owner", "alice", "a")
		})
	}
}

// VerifyLeader counts a learner towards the quorum of voters.
func TestVerifyLeaderCountsLearners(t *testing.T) {
	t.Parallel()
	for name, replace := range replaceLeader {
		read := func(c *cluster) error {
			startWithOwner(c)
			replace(c, func() { c.partition("a", "c") })
			c.write("b", "owner=bob")
			return c.nodes["a"].VerifyLeader().Error()
		}

		run(t, name, "a b c learner", func(t *testing.T, c *cluster) {
			c.partition("learner", "b", "c")
			c.must(read(c))
			t.Log("VerifyLeader succeeds on a")
			c.wantValue("owner", "alice", "a")
		})

		run(t, "control: no learner "+name, "a b c", func(t *testing.T, c *cluster) {
			if read(c) == nil {
				t.Error("VerifyLeader succeeded on the old leader, want an error")
			}
		})
	}
}

// A partition alone does not cause a stale read, because the old leader's lease expires before the
// other voters start an election.
func TestLeaseHidesVerifyLeaderBugsInPlainPartition(t *testing.T) {
	t.Parallel()
	simulate(t, "a b c learner", func(t *testing.T, c *cluster) {
		startWithOwner(c)
		c.partition("a", "b", "c")
		c.partition("learner", "b", "c")
		c.elect("b")
		if c.nodes["a"].VerifyLeader().Error() == nil {
			t.Error("VerifyLeader succeeded on the old leader, want an error")
		}
	})
}
