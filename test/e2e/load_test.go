package e2e

import (
	"regexp"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

// A workload sends writes and reads in the background until it is stopped.
type workload struct {
	*loadgen.Load
	c *harness.Cluster
}

// numWriters is the number of concurrent writers, and therefore the maximum number of in-flight
// writes.
const numWriters = 16

// startLoad starts a workload of 250 requests per second.
func startLoad(c *harness.Cluster, frontend string, readers int) *workload {
	return startWorkload(c, frontend, loadgen.Profile{Writers: numWriters, Readers: readers, Rate: 250})
}

func startWorkload(c *harness.Cluster, frontend string, p loadgen.Profile) *workload {
	w := &workload{loadgen.Start(frontend, c.TLS, p), c}
	c.T.Cleanup(w.StopClients)
	return w
}

// waitForWrites waits until n more writes have been acknowledged.
func (w *workload) waitForWrites(n int) {
	w.c.T.Helper()
	failover.WaitForWrites(w.c.T, w.Load, n)
}

// checkWrites stops the workload and verifies that every running node has all acknowledged writes
// and applied none of them twice.
func (w *workload) checkWrites() {
	w.c.T.Helper()
	w.StopClients()
	if found := failover.CheckNodes(w.Load, w.c); len(found) > 0 {
		w.c.T.Errorf("found lost or duplicated writes: %+v", found)
	}
}

// These patterns classify failed writes by their reported outcome.
var (
	unknownOutcomeRE = regexp.MustCompile(`^write: 50[24] [a-z_]+ unknown$`)
	notAppliedRE     = regexp.MustCompile(`^write: 503 [a-z_]+ not-applied$`)
)

// checkFailures stops the workload and verifies that no client connection broke and that the only
// failures were writes in flight to a failed node. It allows two failures per writer and node: the
// kernel closes a dying process's connections one at a time, so a writer can reach it twice.
func (w *workload) checkFailures(failedNodes int) {
	w.c.T.Helper()
	w.StopClients()
	stats := w.Total()

	if failed := stats.Writes - stats.Acked; stats.Unknown != failed {
		w.c.T.Errorf("only %d of %d failed writes had an unknown outcome, want no other kind of failure: %+v", stats.Unknown, failed, stats)
	}
	if limit := 2 * failedNodes * numWriters; stats.Unknown > limit {
		w.c.T.Errorf("%d writes had an unknown outcome after %d node failures, want at most %d", stats.Unknown, failedNodes, limit)
	}
	if stats.Stale > 0 {
		w.c.T.Errorf("stale reads = %d, want 0", stats.Stale)
	}
	for reason := range stats.Reasons {
		if !unknownOutcomeRE.MatchString(reason) {
			w.c.T.Errorf("unexpected client error: %s", reason)
		}
	}
}
