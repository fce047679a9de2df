package engine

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

// monitor keeps the role up to date until the node ends. It also begins each term of this leader,
// closes the connections of removed members, and logs outages.
func (n *Node) monitor() {
	tick := time.NewTicker(min(monitorInterval, n.cfg.HeartbeatTimeout/10))
	defer tick.Stop()
	var (
		isProposing   atomic.Bool   // startTerm runs; if it fails, the next round calls it again
		startedTerm   atomic.Uint64 // the last term whose first command is applied
		isBlocked     bool
		members       silentMembers
		currentOutage outage
	)
	for {
		term := n.raft.CurrentTerm()
		isLeader := n.raft.State() == raft.Leader
		if isLeader && startedTerm.Load() != term && !isProposing.Load() {
			isProposing.Store(true)
			n.tasks.Go(func() {
				if n.startTerm() {
					startedTerm.Store(term)
				}
				isProposing.Store(false)
				n.wakeMonitor()
			})
		}
		n.port.Recheck() // closes the connections of removed members
		// Making a report publishes it to the health checks that wait for a change.
		n.logOutage(&currentOutage, n.role.Report())
		isBlocked = n.rejectIfBlocked(isBlocked)
		n.logSilentMembers(&members, term, isLeader)
		select {
		case <-n.ctx.Done():
			return
		case <-tick.C:
		case <-n.monitorWakeup:
		}
	}
}

// wakeMonitor makes monitor update the reported role now, instead of at its next tick.
func (n *Node) wakeMonitor() {
	select {
	case n.monitorWakeup <- struct{}{}:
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
func (n *Node) startTerm() bool {
	began := clock.Now()
	if err := n.proposer.ProposeTermStart(n.cfg.dedupLimits(), n.cfg.WriteTimeout); err != nil {
		n.log.Debug("the first command of the new term failed", zap.Error(err))
		return false
	}
	// A majority has stored the command, so there was no later leader when it was proposed.
	n.reads.NoteFresh(began)
	n.roster.CheckNow()
	return true
}
