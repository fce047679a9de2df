package e2e

import (
	"regexp"

	"github.com/dengine/dengine/internal/load"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

// A workload sends writes and reads in the background until it is stopped.
type clients struct {
	*load.Load
	c *harness.Cluster
}

// numWriters is the number of concurrent writers, and therefore the maximum number of in-flight
// writes.
const writers = 16

// startLoad starts a workload of 250 requests per second.
func startLoad(c *harness.Cluster, front string, readers int) *clients {
	return startClients(c, front, load.Profile{Writers: writers, Readers: readers, Rate: 250})
}

func startClients(c *harness.Cluster, front string, p load.Profile) *clients {
	l := &clients{load.Start(front, c.TLS, p), c}
	c.T.Cleanup(l.End)
	return l
}

// waitForWrites waits until n more writes have been acknowledged.
func (l *clients) progress(n int) {
	l.c.T.Helper()
	failover.AwaitWrites(l.c.T, l.Load, n)
}

// checkWrites stops the workload and verifies that every running node has all acknowledged writes
// and applied none of them twice.
func (l *clients) checkWrites() {
	l.c.T.Helper()
	l.End()
	if found := failover.CheckNodes(l.Load, l.c); len(found) > 0 {
		l.c.T.Errorf("found lost or duplicated writes: %+v", found)
	}
}

// These patterns classify failed writes by their reported outcome.
var (
	unknownOutcome = regexp.MustCompile(`^write: 50[24] [a-z_]+ unknown$`)
	notApplied     = regexp.MustCompile(`^write: 503 [a-z_]+ not-applied$`)
)

// checkFailures stops the workload and verifies that no client connection broke and that the only
// failures were writes in flight to a failed node. It allows two failures per writer and node: the
// kernel closes a dying process's connections one at a time, so a writer can reach it twice.
func (l *clients) checkFailures(failedNodes int) {
	l.c.T.Helper()
	l.End()
	n := l.Total()

	if failed := n.Writes - n.Acked; n.Unknown != failed {
		l.c.T.Errorf("%d of %d failed writes had an unknown outcome, want all of them: %+v", n.Unknown, failed, n)
	}
	if limit := 2 * failedNodes * writers; n.Unknown > limit {
		l.c.T.Errorf("%d writes had an unknown outcome after %d node failures, want at most %d", n.Unknown, failedNodes, limit)
	}
	if n.Stale > 0 {
		l.c.T.Errorf("stale reads = %d, want 0", n.Stale)
	}
	for reason := range n.Reasons {
		if !unknownOutcome.MatchString(reason) {
			l.c.T.Errorf("unexpected client error: %s", reason)
		}
	}
}
