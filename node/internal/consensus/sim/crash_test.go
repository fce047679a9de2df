package sim

import (
	"fmt"
	"testing"
	"time"
)

// A follower concludes that the leader has crashed when the leader's port refuses connections and
// appends stop arriving. The tests in this file inject faults that could be mistaken for a crash.

// maxRaftTimeout is the longest raft itself can take to notice a missing leader. It requires two
// heartbeat timeouts without contact, and its checks are up to four heartbeat timeouts apart.
const maxRaftTimeout = 6 * heartbeatTimeout

func (c *cluster) suspicions(hosts ...int) int {
	return c.counter("dengine_node_suspicions_total", hosts...)
}

func (c *cluster) checkNoSuspicion(hosts ...int) {
	c.t.Helper()
	if got := c.suspicions(hosts...); got != 0 {
		c.t.Errorf("nodes suspected a leader crash %d times, want 0", got)
	}
}

// killLeader kills the leader and checks that it is replaced promptly, in a single election.
func (c *cluster) killLeader() {
	c.t.Helper()
	term := c.term()

	c.kill(c.leader())
	c.mustWrite(failoverLimit, "after the kill")

	if got := c.term(); got != term+1 {
		c.t.Errorf("term after the leader crashed = %d, want %d (one election)", got, term+1)
	}
	if got := c.counter("dengine_node_crash_elections_total", c.running()...); got != 1 {
		c.t.Errorf("the crash triggered %d elections, want 1", got)
	}
}

func TestLeaderCrashTriggersExactlyOneElection(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{3, 5} {
		run(t, fmt.Sprint("nodes=", nodes), options{nodes: nodes}, func(c *cluster) { c.killLeader() })
	}
}

// If a firewall resets a follower's connections, the follower should simply reconnect to the
// leader.
func TestConnectionResetIsNotTreatedAsCrash(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		follower := c.followers()[0]

		c.resetFrom(follower, leader)
		time.Sleep(maxRaftTimeout)

		if c.gauge(follower, "dengine_node_liveness_connected") != 1 {
			c.t.Error("the follower did not reopen its crash-detection connection to the leader after a reset")
		}
		c.checkLeader(leader, term)
		c.checkNoSuspicion(c.running()...)
		c.killLeader()
	})
}

// Packet loss must not be mistaken for a refused connection, even if the liveness connection was
// reset.
func TestPacketLossIsNotTreatedAsCrash(t *testing.T) {
	t.Parallel()
	for _, reset := range []bool{false, true} {
		run(t, fmt.Sprint("reset=", reset), options{}, func(c *cluster) {
			leader := c.leader()
			c.partition(leader, c.followers()...)
			if reset {
				c.reset(leader)
			}

			c.mustWrite(heartbeatTimeout+resumeLimit, "after the partition")
			c.checkNoSuspicion(c.running()...)
		})
	}
}

// Followers whose connections are refused must not suspect a crash as long as appends keep
// arriving.
func TestLeaderIsNotPresumedDeadWhileItsAppendsArrive(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ nodes, refused int }{{3, 1}, {5, 4}} {
		run(t, fmt.Sprintf("nodes=%d,refused=%d", tc.nodes, tc.refused), options{nodes: tc.nodes}, func(c *cluster) {
			leader := c.leader()
			term := c.term()

			for _, i := range c.followers()[:tc.refused] {
				c.refuse(i, leader)
				c.resetFrom(i, leader)
			}
			time.Sleep(2 * heartbeatTimeout)

			c.checkLeader(leader, term)
			c.checkNoSuspicion(c.running()...)
		})
	}
}

// Only one follower thinks the leader has crashed. The others are still in contact with the leader,
// so they must not support an election.
func TestSingleFollowerCannotDeposeLeader(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		follower := c.rankedFollowers()[0]

		c.refuse(follower, leader)
		c.refuse(leader, follower)
		c.resetFrom(follower, leader)
		c.resetFrom(leader, follower)
		time.Sleep(maxRaftTimeout)

		if c.suspicions(follower) == 0 {
			c.t.Error("the follower did not suspect a crash even though the leader refused its connections")
		}
		c.checkLeader(leader, term)
	})
}

// A newly elected leader can crash before every follower has opened a liveness connection to it.
func TestFollowerDetectsCrashOfLeaderItCouldNotDial(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		next := c.followers()[0]
		late := c.followers()[1]
		c.refuse(late, next)
		c.makeLeader(next)
		time.Sleep(heartbeatTimeout / 2)
		if c.gauge(late, "dengine_node_liveness_connected") != 0 {
			c.t.Fatal("the follower connected to the new leader despite the firewall")
		}

		c.killLeader()
		if c.suspicions(late) == 0 {
			c.t.Error("the follower behind the firewall did not notice that the leader crashed")
		}
	})
}

// A response from an unrelated service on the leader's port is not proof of a crash.
func TestReplyFromUnrelatedServerIsNotTreatedAsCrash(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		c.kill(leader)

		service := &process{net: c.network, host: leader}
		ln, err := service.Listen(hostAddr(leader, raftPort))
		c.must(err)
		defer ln.Close()
		go func() {
			for {
				conn, err := ln.Accept()
				if err != nil {
					return
				}
				_, _ = conn.Write([]byte("220 a mail server\r\n"))
				conn.Close()
			}
		}()

		c.mustWrite(heartbeatTimeout+resumeLimit, "after the kill")
		c.checkNoSuspicion(c.running()...)
	})
}

// Learners neither suspect the leader nor take part in elections.
func TestLearnerLeavesCrashDetectionToVoters(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		learner := c.addLearner()
		c.killLeader()
		c.checkNoSuspicion(learner)
		if c.leader() == learner {
			c.t.Error("the learner became the leader")
		}
	})
}
