package consensus

import (
	"cmp"
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"go.uber.org/zap"
)

// raftGate keeps a node out of Raft while its disk is stalled or has failed, while it steps aside, and once
// its cluster has a successor. It implements transport.Gate.
//
// raft sends heartbeats without touching the disk. Without the gate, a leader whose disk is stalled
// would stay the leader, and commit nothing.
type raftGate struct {
	group *Group
	parts *parts
}

// Check returns why the node must not lead, vote or acknowledge entries now, or nil.
func (gate raftGate) Check() error {
	if gate.group.fenceChecks.Load() > 0 {
		return errMayBeSuperseded
	}
	return cmp.Or(gate.checkSuccessor(), gate.parts.checkFitness())
}

// Failure returns why the node will never take part again, or nil.
func (gate raftGate) Failure() error {
	return cmp.Or(gate.checkSuccessor(), gate.parts.store.Disk.Failure())
}

// WritingFor implements transport.Gate.
func (gate raftGate) WritingFor() time.Duration { return gate.parts.store.Disk.WritingFor() }

// checkFitness returns an error while the disk is stalled or has failed, or while this node steps aside.
func (p *parts) checkFitness() error {
	return cmp.Or(p.store.Disk.Check(), p.transport.CheckGivingWay())
}

func (gate raftGate) checkSuccessor() error {
	if gate.group.successorCluster() == "" {
		return nil
	}
	return errSuperseded
}

// rejectIfBlocked reports whether raftGate keeps this node out of Raft. If so, it rejects the
// writes that wait for a place in the log, so that the forwarder or the client can try the next
// leader. wasBlocked is the previous result: the cause is logged only once.
func (g *Group) rejectIfBlocked(p *parts, wasBlocked bool) bool {
	cause := raftGate{g, p}.Check()
	if cause == nil {
		return false
	}
	if errors.Is(cause, ErrDiskStuck) && !wasBlocked {
		g.log.Error("disk is stalled; suspending heartbeats so that another node can become leader",
			zap.String("log", p.store.Path()), zap.Uint64("term", p.raft.CurrentTerm()), zap.Error(cause))
	}
	if errors.Is(cause, transport.ErrEntriesLost) && !wasBlocked {
		g.log.Error("leader cannot commit; suspending heartbeats so that another node can become leader",
			zap.Uint64("term", p.raft.CurrentTerm()), zap.Error(cause))
	}
	p.proposer.RejectWaiting(cmp.Or(g.role.OutOfService(), outcome.NoLeader(cause)))
	return true
}

// diskRecovered logs the completion of a disk write that took longer than Config.DiskTimeout.
func (g *Group) diskRecovered(took time.Duration, write string) {
	g.log.Warn("disk is responding again", zap.String("write", write), zap.Duration("took", took))
	g.wakeMonitor()
}
