package e2e

import (
	"regexp"

	"github.com/dengine/dengine/internal/load"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

// clients write and read at an address until End is called.
type clients struct {
	*load.Load
	c *harness.Cluster
}

// writers is the number of clients that write, and the limit of writes in flight.
const writers = 16

// startLoad starts clients that send 250 requests per second.
func startLoad(c *harness.Cluster, front string, readers int) *clients {
	return startClients(c, front, load.Profile{Writers: writers, Readers: readers, Rate: 250})
}

func startClients(c *harness.Cluster, front string, p load.Profile) *clients {
	l := &clients{load.Start(front, c.TLS, p), c}
	c.T.Cleanup(l.End)
	return l
}

// progress waits until n more writes have been acknowledged.
func (l *clients) progress(n int) {
	l.c.T.Helper()
	failover.AwaitWrites(l.c.T, l.Load, n)
}

// checkWrites stops the load, and checks that every running node has each acknowledged write, and executed none twice.
func (l *clients) checkWrites() {
	l.c.T.Helper()
	l.End()
	if found := failover.CheckNodes(l.Load, l.c); len(found) > 0 {
		l.c.T.Errorf("%+v", found)
	}
}

// Failed writes by their outcome, as the nodes report it.
var (
	unknownOutcome = regexp.MustCompile(`^write: 50[24] [a-z_]+ unknown$`)
	notApplied     = regexp.MustCompile(`^write: 503 [a-z_]+ not-applied$`)
)

// checkFailures stops the load, and checks that all failed writes were in flight to one of the nodes that failed, and
// that no client's connection broke. A write may reach a dying process twice, because the kernel closes the connections
// of the process one by one.
func (l *clients) checkFailures(failedNodes int) {
	l.c.T.Helper()
	l.End()
	n := l.Total()
	if n.Unknown != n.Writes-n.Acked || n.Unknown > 2*failedNodes*writers || n.Stale > 0 {
		l.c.T.Errorf("more writes failed than were in flight when %d nodes failed: %+v", failedNodes, n)
	}
	for reason := range n.Reasons {
		if !unknownOutcome.MatchString(reason) {
			l.c.T.Errorf("a client got: %s", reason)
		}
	}
}
