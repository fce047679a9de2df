package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// While a peer is down, raft retries replication after pauses of up to ten seconds, so that a peer that is back would
// wait for its data. The leader therefore does not retry before the peer responds to a heartbeat, and logs one line when
// the peer stops responding, and one when it responds again.
func TestPeerThatIsAwayIsNotTriedInVain(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true, NodeArgs: patient})
	leader, away := c.Leader(), c.Followers()[0]
	away.Kill()
	for i := range 100 { // without the fix, each write causes an attempt
		c.Put(fmt.Sprint("k", i), "v")
	}
	if n := strings.Count(leader.Log(), "failed to appendEntries to"); n > 2 { // one of the pipeline, and one more
		t.Errorf("%d attempts to replicate to a node that is down", n)
	}
	awaitLog := func(message string) {
		t.Helper()
		harness.Until(t, "the leader to log "+message, func() bool { return strings.Contains(leader.Log(), message) })
	}
	awaitLog("member is not responding")
	away.Start()
	awaitLog("member is responding again")
	if log := leader.Log(); strings.Count(log, "member is ") != 2 || strings.Contains(log, "failed to contact") {
		t.Error("the leader logs more than these two lines")
	}
	c.WaitReady()
	c.WaitSame()
}
