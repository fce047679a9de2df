package consensus

import (
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// monitorInterval is the maximum time between two updates of the role. Timeouts expire
// without an event that would cause an update.
const monitorInterval = 100 * time.Millisecond

// monitor keeps the role up to date until the node stops. It also begins each term of this leader,
// closes the connections of removed members, and logs outages.
func (g *Group) monitor(p *parts) {
	tick := time.NewTicker(min(monitorInterval, g.cfg.HeartbeatTimeout/10))
	defer tick.Stop()
	leaseEnd := time.NewTimer(0)
	defer leaseEnd.Stop()
	var (
		isProposing   atomic.Bool   // startTerm runs; if it fails, the next round calls it again
		startedTerm   atomic.Uint64 // the last term whose first command is applied
		isBlocked     bool
		members       silentMembers
		currentOutage outage
	)
	for {
		term := p.raft.CurrentTerm()
		isLeader := p.raft.State() == raft.Leader
		if isLeader && startedTerm.Load() != term && !isProposing.Load() {
			isProposing.Store(true)
			g.tasks.Go(func() {
				isStarted := g.startTerm(p)
				if isStarted {
					startedTerm.Store(term)
				}
				isProposing.Store(false)
				// During a leadership transfer, raft rejects the command immediately. So another
				// attempt in the same term waits for the next tick.
				if isStarted || p.raft.CurrentTerm() != term {
					g.wakeMonitor()
				}
			})
		}
		g.port.Recheck() // closes the connections of removed members
		// Making a report publishes it to the health checks that wait for a change.
		report := g.role.Report()
		g.logOutage(&currentOutage, report)
		isBlocked = g.rejectIfBlocked(p, isBlocked)
		g.logSilentMembers(p, &members, term, isLeader)
		leaseEnd.Stop()
		if report.Primary { // a program's leader tasks must return before another node can be elected
			leaseEnd.Reset(time.Until(g.peerProgress.LeaseEnd(p.replica.Voters(), p.replica.Self, term, clock.Now())))
		}
		select {
		case <-g.ctx.Done():
			return
		case <-tick.C:
		case <-leaseEnd.C:
		case <-g.monitorWakeup:
		}
	}
}

// wakeMonitor makes monitor update the reported role now, instead of at its next tick.
func (g *Group) wakeMonitor() {
	select {
	case g.monitorWakeup <- struct{}{}:
	default: // an update is due already
	}
}

// startTerm commits the first command of this leader's term (kv.OpTermStart), and reports whether
// that has succeeded.
//
// A new leader has all committed entries, but knows which ones they are only when it has committed
// an entry of its own term (Raft paper, section 8). Once this command is applied, so are all writes
// that earlier leaders have acknowledged. Linearizable reads and the role primary wait for the
// first applied command of the term. That can also be a write: writes do not wait for startTerm.
func (g *Group) startTerm(p *parts) bool {
	began := clock.Now()
	if err := p.proposer.ProposeTermStart(g.cfg.dedupLimits(), g.cfg.WriteTimeout); err != nil {
		g.log.Debug("failed to commit the first command of the new term", zap.Error(err))
		return false
	}
	// A majority has stored the command, so there was no later leader when it was proposed.
	p.reads.NoteFresh(began)
	p.roster.CheckNow()
	return true
}
