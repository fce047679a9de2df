package sim

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"
)

// The winner's first heartbeat reaches a voter that is still storing its vote. The vote must not wait
// for that lease, or its open raft connection would stop the voter from suspecting a crash.
func TestNeedlessVoteDoesNotDelayCrashDetection(t *testing.T) {
	t.Parallel()
	const slowWrite = 400 * ms
	for name, meanwhile := range map[string]func(c *cluster, winner, other int){
		"same term": func(*cluster, int, int) {},
		"later term": func(c *cluster, winner, other int) {
			c.must(c.node(winner).Group.TransferLeadership(context.Background(), nodeName(other)))
			c.awaitPrecisely(failoverLimit, "the transfer", func() bool { return c.node(other).Group.Report().Primary })
			c.must(c.node(other).Group.TransferLeadership(context.Background(), nodeName(winner)))
		},
	} {
		run(t, name, options{nodes: 5, net: lan}, func(c *cluster) {
			voter := c.rankedFollowers()[3]
			c.setDiskLatency(slowWrite, voter)
			c.kill(c.leader())
			c.mustWrite(failoverLimit, "after the first crash")
			c.setDiskLatency(0, voter)

			winner := c.leader()
			meanwhile(c, winner, without(c.followers(), voter)[0])
			time.Sleep(slowWrite + 100*ms)

			c.kill(winner) // the next election needs all three remaining voters
			c.mustWrite(failoverLimit, "after the second crash")
		})
	}
}

// After a partition, the vote request may take the only connection there is, so that the voter responds
// to polls on newer ones. That looks like a firewall's doing, but must not cost the election.
func TestSlowVoteOnOldestConnectionIsAwaited(t *testing.T) {
	t.Parallel()
	for seed := range uint64(24) { // the order of the connections is random
		run(t, fmt.Sprint("seed=", seed), options{seed: seed, net: lan}, func(c *cluster) {
			leader, slow := c.leader(), c.followers()[0]
			c.partition(slow, c.initialMembers()...)
			c.kill(slow)
			c.mustWrite(failoverLimit, "without the slow node")
			c.setConditions(conditions{roundTrip: 300 * ms})
			c.setDiskLatency(1700*ms, slow)
			c.start(slow)
			c.kill(leader)
			time.Sleep(c.randDuration(3*time.Second, 6*time.Second))

			before := strings.Count(c.logs.String(), "election called")
			c.heal()
			c.mustWrite(slowLimit, "after the partition")
			if n := strings.Count(c.logs.String(), "election called") - before; n != 1 {
				c.t.Errorf("%d elections were called, want 1", n)
			}
		})
	}
}
