package engine

import (
	"cmp"
	"errors"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// monitorInterval is the maximum time between two updates of the role. Leases and timeouts expire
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
		n.port.Recheck()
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
// that earlier leaders have acknowledged.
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

// rejectIfBlocked reports whether raftGate keeps this node out of Raft. If so, it rejects the
// writes that wait for a place in the log, so that their clients can try another node. wasBlocked
// is its last result: a disk that hangs is logged only once.
func (n *Node) rejectIfBlocked(wasBlocked bool) bool {
	cause := raftGate{n}.Check()
	if cause == nil {
		return false
	}
	if errors.Is(cause, ErrDiskStuck) && !wasBlocked {
		n.log.Error("the disk hangs: this node stops sending heartbeats, so that another node can lead",
			zap.String("log", n.store.Path()), zap.Uint64("term", n.raft.CurrentTerm()), zap.Error(cause))
	}
	n.proposer.RejectWaiting(cmp.Or(n.role.OutOfService(), replica.NoLeader(cause)))
	return true
}

// diskRecovered logs that a write to the disk has ended that took longer than Config.DiskTimeout.
func (n *Node) diskRecovered(took time.Duration, write string) {
	n.log.Warn("the disk answers again", zap.String("write", write), zap.Duration("took", took))
	n.wakeMonitor()
}
