package consensus

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// monitorInterval is the maximum interval between role updates. Polling is necessary because no
// event fires when a timeout expires.
const monitorInterval = 100 * time.Millisecond

// monitor keeps the reported role up to date until the node stops. It also calls startTerm whenever
// this node becomes leader, disconnects removed members and logs outages.
func (g *Group) monitor(c *components) {
	ticker := time.NewTicker(min(monitorInterval, g.cfg.HeartbeatTimeout/10))
	defer ticker.Stop()
	leaseTimer := time.NewTimer(0)
	defer leaseTimer.Stop()

	announceCaughtUp := sync.OnceFunc(func() { close(g.caughtUp) })
	var (
		proposing     atomic.Bool   // startTerm is running; the next iteration retries if it fails
		startedTerm   atomic.Uint64 // latest term whose first command has been applied
		blocked       bool
		lacksTokens   bool
		liveness      memberLiveness
		currentOutage outage
	)
	for {
		term := c.raft.CurrentTerm()
		isLeader := c.raft.State() == raft.Leader
		if isLeader && startedTerm.Load() != term && !proposing.Load() {
			proposing.Store(true)
			g.tasks.Go(func() {
				started := g.startTerm(c)
				if started {
					startedTerm.Store(term)
				}
				proposing.Store(false)

				// raft rejects the command immediately during a leadership transfer. To avoid
				// spinning, leave retries in the same term to the next tick.
				if started || c.raft.CurrentTerm() != term {
					g.wakeMonitor()
				}
			})
		}

		g.port.Recheck() // disconnects removed members

		// As a side effect, Report publishes any change to long-polling health checks.
		beforeReport := clock.Now()
		report := g.role.Report()
		if report.Primary || report.Following {
			g.lineage.RecordLeaderAt(clock.Now())
		}
		if c.reads.Freshness.HasCaughtUp() {
			announceCaughtUp()
		}
		lacksTokens = g.logLackOfTokens(lacksTokens)
		g.logOutage(&currentOutage, report)
		blocked = g.rejectIfBlocked(c, blocked)
		g.logUnresponsiveMembers(c, &liveness, term, isLeader)

		leaseTimer.Stop()
		if report.Primary {
			// Wake up when the lease expires, because the application's leader tasks must return
			// before another node can be elected.
			leaseTimer.Reset(time.Until(g.peerProgress.LeaseEnd(c.replica.Voters(), c.replica.Self, term, clock.Now())))
		} else if wait := c.transport.OldLeaseEnd(term).Sub(beforeReport); wait > 0 {
			leaseTimer.Reset(wait) // to become primary on time
		}

		select {
		case <-g.ctx.Done():
			return
		case <-ticker.C:
		case <-leaseTimer.C:
		case <-g.monitorWakeup:
		}
	}
}

// wakeMonitor makes monitor update the reported role without waiting for the next tick.
func (g *Group) wakeMonitor() {
	select {
	case g.monitorWakeup <- struct{}{}:
	default: // a wakeup is already pending
	}
}

// startTerm commits the first command of this leader's term (kv.OpTermStart) and reports whether it
// succeeded.
//
// A new leader has all the committed entries, but does not know which ones they are until it
// commits an entry in its own term (Raft paper, section 8). Once this command has been applied, so
// has every write acknowledged by earlier leaders. The node does not serve linearizable reads or
// report itself as primary until it has applied a command from its term. An ordinary write also
// counts, and may come first because writes do not wait for startTerm.
func (g *Group) startTerm(c *components) bool {
	start := clock.Now()
	if err := c.proposer.ProposeTermStart(g.cfg.dedupLimits(), g.cfg.WriteTimeout); err != nil {
		g.log.Debug("failed to commit the first command of the new term", zap.Error(err))
		return false
	}

	// A majority stored the command, so there was no newer leader when we proposed it.
	c.reads.MarkFresh(start)
	c.reconfigurer.CheckNow()
	return true
}
