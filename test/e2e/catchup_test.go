package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// Raft backs off for up to ten seconds between failed replication attempts, which would delay a
// returning peer's catch-up. To avoid this, the leader suspends replication until the peer answers
// a heartbeat. It logs once when the peer goes down and once when it comes back.
func TestReplicationPausesWhilePeerIsDown(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true, NodeArgs: stableLeaderArgs})
	leader, follower := c.Leader(), c.Followers()[0]

	follower.Kill()
	for i := range 100 { // each write would otherwise trigger an attempt
		c.Put(fmt.Sprint("k", i), "v")
	}
	if n := strings.Count(leader.Log(), "failed to appendEntries to"); n > 2 { // one pipelined attempt and one retry
		t.Errorf("leader tried to replicate to a dead node %d times, want at most 2", n)
	}

	waitForLog := func(message string) {
		t.Helper()
		harness.Until(t, "the leader to log "+message, func() bool { return strings.Contains(leader.Log(), message) })
	}
	waitForLog("member is not responding")
	follower.Start()
	waitForLog("member is responding again")
	log := leader.Log()
	if n := strings.Count(log, "member is "); n != 2 {
		t.Errorf("the leader logged %d changes in the follower's status, want 2 (down, then up)", n)
	}
	if strings.Contains(log, "failed to contact") {
		t.Error(`leader logged "failed to contact", want it suppressed`)
	}

	c.WaitReady()
	c.WaitConverged()
}
