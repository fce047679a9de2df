package engine

import (
	"cmp"
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/replica"
	"go.uber.org/zap"
)

// raftGate keeps a node out of Raft while its disk hangs or has failed, and once its cluster has a
// successor. It implements transport.Gate.
//
// raft sends heartbeats without touching the disk. Without the gate, a leader whose disk hangs
// would stay the leader, and commit nothing.
type raftGate struct{ node *Node }

// Check returns why the node must not lead, vote or acknowledge entries now, or nil.
func (g raftGate) Check() error {
	if g.node.fenceChecks.Load() > 0 {
		return errMayBeSuperseded
	}
	return cmp.Or(g.checkSuccessor(), g.node.store.Disk.Check())
}

// Failure returns why the node will never take part again, or nil.
func (g raftGate) Failure() error { return cmp.Or(g.checkSuccessor(), g.node.store.Disk.Failure()) }

func (g raftGate) checkSuccessor() error {
	if g.node.successorCluster() == "" {
		return nil
	}
	return errSuperseded
}

// rejectIfBlocked reports whether raftGate keeps this node out of Raft. If so, it rejects the
// writes that wait for a place in the log, so that the forwarder or the client can try the next
// leader. wasBlocked is the previous result: a disk that hangs is logged only once.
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
