package sim

import (
	"fmt"
	"testing"
	"time"
)

// A follower takes its leader for crashed if the leader's port refuses connections, and no appends
// arrive. The scenarios in this file have faults that look similar.

// pastRaftTimers is when raft's own timeout has passed at the latest. raft checks for a silence of two
// heartbeat timeouts at intervals of up to four.
const pastRaftTimers = 6 * heartbeatTimeout

func (c *cluster) suspicions(hosts ...int) int {
	return c.counter("dengine_node_suspicions_total", hosts...)
}

func (c *cluster) checkNoSuspicion(hosts ...int) {
	c.t.Helper()
	if got := c.suspicions(hosts...); got != 0 {
		c.t.Errorf("a crash was suspected %d times, want never", got)
	}
}

// killLeader kills the leader, and checks that one election replaces it at once.
func (c *cluster) killLeader() {
	c.t.Helper()
	term := c.term()
	c.kill(c.leader())
	c.mustWrite(afterCrash, "after the kill")
	if now := c.term(); now != term+1 {
		c.t.Errorf("term = %d, want %d", now, term+1)
	}
	if got := c.counter("dengine_node_crash_elections_total", c.running()...); got != 1 {
		c.t.Errorf("%d elections were called because of the crash, want 1", got)
	}
}

func TestCrashIsDetected(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{3, 5} {
		run(t, fmt.Sprint("nodes=", nodes), setup{nodes: nodes}, func(c *cluster) { c.killLeader() })
	}
}

// A firewall resets the connections of a follower. The follower connects to its leader again.
func TestResetLivenessConnectionIsNoCrash(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		follower := c.followers()[0]
		c.resetFrom(follower, leader)
		time.Sleep(pastRaftTimers)
		if c.gauge(follower, "dengine_node_liveness_connected") != 1 {
			c.t.Error("the follower has no liveness connection to its leader")
		}
		c.checkLeader(leader, term)
		c.checkNoSuspicion(c.running()...)
		c.killLeader()
	})
}

// Dropped packets do not look like a port that refuses connections, even if the liveness connection
// was reset.
func TestDroppedPacketsAreNoCrash(t *testing.T) {
	t.Parallel()
	for _, isReset := range []bool{false, true} {
		run(t, fmt.Sprint("reset=", isReset), setup{}, func(c *cluster) {
			leader := c.leader()
			c.separate(leader, c.followers()...)
			if isReset {
				c.reset(leader)
			}
			c.mustWrite(heartbeatTimeout+afterReturn, "after the cut")
			c.checkNoSuspicion(c.running()...)
		})
	}
}

// The leader's port refuses some followers or all, but its appends arrive.
func TestAppendsShowThatTheLeaderIsAlive(t *testing.T) {
	t.Parallel()
	for _, s := range []struct{ nodes, refused int }{{3, 1}, {5, 4}} {
		run(t, fmt.Sprintf("nodes=%d,refused=%d", s.nodes, s.refused), setup{nodes: s.nodes}, func(c *cluster) {
			leader := c.leader()
			term := c.term()
			for _, i := range c.followers()[:s.refused] {
				c.refuse(i, leader)
				c.resetFrom(i, leader)
			}
			time.Sleep(2 * heartbeatTimeout)
			c.checkLeader(leader, term)
			c.checkNoSuspicion(c.running()...)
		})
	}
}

// The leader looks crashed to one follower. The voters that hear the leader support no election.
func TestOneSuspicionDeposesNoLeader(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		term := c.term()
		follower := c.rankedFollowers()[0]
		c.refuse(follower, leader)
		c.refuse(leader, follower)
		c.resetFrom(follower, leader)
		c.resetFrom(leader, follower)
		time.Sleep(pastRaftTimers)
		if c.suspicions(follower) == 0 {
			c.t.Error("the follower has suspected no crash")
		}
		c.checkLeader(leader, term)
	})
}

// A leader may crash before all followers have a liveness connection to it, for example right after
// its election.
func TestCrashBeforeTheLivenessConnection(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		next := c.followers()[0]
		late := c.followers()[1]
		c.refuse(late, next)
		c.makeLeader(next)
		time.Sleep(heartbeatTimeout / 2)
		if c.gauge(late, "dengine_node_liveness_connected") != 0 {
			c.t.Fatal("the follower that is refused has a liveness connection")
		}
		c.killLeader()
		if c.suspicions(late) == 0 {
			c.t.Error("the follower without a liveness connection has suspected no crash")
		}
	})
}

// Another service that responds at the leader's port does not prove that the leader has crashed.
func TestOtherServiceAtTheLeadersPort(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		c.kill(leader)
		service := &process{net: c.network, host: leader}
		port, err := service.Listen(addressOf(leader, raftPort))
		c.check(err)
		defer port.Close()
		go func() {
			for {
				caller, err := port.Accept()
				if err != nil {
					return
				}
				_, _ = caller.Write([]byte("220 a mail server\r\n"))
				caller.Close()
			}
		}()
		c.mustWrite(heartbeatTimeout+afterReturn, "after the kill")
		c.checkNoSuspicion(c.running()...)
	})
}

// A learner does not suspect its leader, and takes no part in the election.
func TestLearnerDoesNotSuspect(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		learner := c.addLearner()
		c.killLeader()
		c.checkNoSuspicion(learner)
		if c.leader() == learner {
			c.t.Error("the learner leads")
		}
	})
}
