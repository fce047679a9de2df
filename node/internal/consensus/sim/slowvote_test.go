package sim

import (
	"context"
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
