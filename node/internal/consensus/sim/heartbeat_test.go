package sim

import (
	"context"
	"testing"
	"time"
)

// A heartbeat from the old leader arrives while a voter is storing the next term. The voter must
// follow the new leader, and not take the old one for the leader of that term.
func TestVoterFollowsNewLeaderDespiteLateHeartbeat(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		old := c.leader()
		next := c.followers()[0]
		voter := c.followers()[1]

		// The old leader keeps sending heartbeats, at most 400 ms apart, until it has stored the
		// new term itself.
		c.setDiskLatency(450*ms, old, voter)
		time.AfterFunc(100*ms, func() { c.setDiskLatency(0, old, voter) })
		c.must(c.node(next).Group.TransferLeadership(context.Background(), nodeName(next)))
		c.kill(old)

		c.mustWrite(100*ms, "after the transfer")
	})
}
