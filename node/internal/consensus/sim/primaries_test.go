package sim

import (
	"context"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// watchPrimaries fails the test if two nodes are ever primary at the same time, until ctx is done.
// An overlap starts with a change of role, so that is when it checks.
func (c *cluster) watchPrimaries(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var wg sync.WaitGroup
	for host := range c.hosts {
		wg.Go(func() {
			defer cancel() // one report is enough
			for ctx.Err() == nil {
				if !c.checkPrimariesUntilRoleChange(ctx, host) {
					return
				}
			}
		})
	}
	wg.Wait()
}

// checkPrimariesUntilRoleChange reports whether there is at most one primary. If so, it first waits
// until host's role changes, or for long enough that another process may have started there.
func (c *cluster) checkPrimariesUntilRoleChange(ctx context.Context, host int) bool {
	const restartInterval = 100 * ms
	n := c.node(host)
	if n == nil {
		clock.Sleep(ctx, restartInterval)
		return true
	}

	// A restarted voter doesn't remember responding to the leader and can support an election
	// immediately, while the leader relies on that response for up to a heartbeat timeout.
	justRestarted := time.Since(time.Unix(0, c.lastExit.Load())) < c.hosts[0].config.HeartbeatTimeout
	report := n.Group.Report()
	if report.Primary && !justRestarted {
		for i := range c.hosts {
			if other := c.node(i); i != host && other != nil && other.Group.Report().Primary {
				c.logf("two primaries")
				c.t.Errorf("%s and %s are primary at the same time", nodeName(host), nodeName(i))
				return false
			}
		}
	}

	select {
	case <-n.Group.Changed(report.Epoch):
	case <-time.After(restartInterval):
	case <-ctx.Done():
	}
	return true
}

// forbidTwoPrimaries runs watchPrimaries until stop is called. Unlike in a random schedule, the
// exits so far excuse nothing.
func (c *cluster) forbidTwoPrimaries() (stop func()) {
	c.lastExit.Store(0)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { c.watchPrimaries(ctx) })
	return func() {
		cancel()
		wg.Wait()
	}
}
