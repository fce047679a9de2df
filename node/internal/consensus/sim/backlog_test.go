package sim

import (
	"fmt"
	"testing"
	"time"
)

// buildBacklog stalls a follower's state machine for d, and returns once it has had committed
// entries waiting for a heartbeat timeout.
func (c *cluster) buildBacklog(host int, d time.Duration) {
	c.t.Helper()
	c.hosts[host].process.delayApply(d)
	c.putKeys(c.leader(), 3)
	time.Sleep(heartbeatTimeout)
}

func TestElectionAvoidsFollowerWithUnappliedEntries(t *testing.T) {
	t.Parallel()
	for name, depose := range map[string]func(c *cluster, leader int){
		"crash":     func(c *cluster, leader int) { c.kill(leader) },
		"dead host": func(c *cluster, leader int) { c.killHost(leader) },
		"stop":      func(c *cluster, leader int) { c.must(c.stop(leader)) },
		"transfer": func(c *cluster, leader int) {
			c.must(c.node(leader).Group.TransferLeadership(c.changeContext(), ""))
		},
	} {
		for slow := range 2 {
			run(t, fmt.Sprintf("%s/follower %d lags", name, slow), options{}, func(c *cluster) {
				leader, term := c.leader(), c.term()
				followers := c.rankedFollowers()
				c.buildBacklog(followers[slow], time.Minute)

				depose(c, leader)

				c.mustWrite(2*heartbeatTimeout, "after the leader change")
				c.awaitPrimaryOtherThan(leaderTimeout, leader) // a dead host's lease has to end
				c.checkLeader(followers[1-slow], term+1)
			})
		}
	}
}

func TestFollowerCanWinElectionAfterApplyingItsBacklog(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader, term := c.leader(), c.term()
		first := c.rankedFollowers()[0]
		c.buildBacklog(first, 2*heartbeatTimeout)
		time.Sleep(2 * heartbeatTimeout)

		c.kill(leader)

		c.mustWrite(failoverLimit, "after the crash")
		c.checkLeader(first, term+1)
	})
}

// The follower's rank must not improve halfway through the poll, whenever its backlog clears.
func TestVoteIsNotSplitIfFollowerCatchesUpMidElection(t *testing.T) {
	t.Parallel()
	for remaining := time.Duration(0); remaining < 900*ms; remaining += 50 * ms {
		run(t, remaining.String(), options{net: conditions{roundTrip: 100 * ms}}, func(c *cluster) {
			leader, term := c.leader(), c.term()
			first := c.rankedFollowers()[0]
			c.buildBacklog(first, time.Minute)

			c.hosts[first].process.delayApply(remaining)
			c.kill(leader)

			c.mustWrite(slowLimit, "after the crash")
			c.checkLeader(c.leader(), term+1)
		})
	}
}
