package sim

import (
	"context"
	"testing"
	"time"
)

// A heartbeat of the old leader arrives while a voter writes the next term to its disk. raft then names
// the old leader as that of the new term. The voter must follow the new leader nevertheless.
func TestLateHeartbeatOfTheOldLeader(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		old := c.leader()
		next := c.followers()[0]
		voter := c.followers()[1]
		// The old leader sends heartbeats until it has written the term itself, one in at most 400 ms.
		c.slowDisks(450*ms, old, voter)
		time.AfterFunc(100*ms, func() { c.slowDisks(0, old, voter) })
		c.check(c.node(next).Group.TransferLeadership(context.Background(), name(next)))
		c.kill(old)
		c.mustWrite(100*ms, "after the transfer")
	})
}
