package consensus

import (
	"cmp"
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"go.uber.org/zap"
)

// raftGate implements transport.Gate. It stops a node from participating in Raft if its disk has
// stalled or failed, it is stepping aside, or its cluster has been superseded.
//
// raft sends heartbeats without touching the disk, so without the gate, a leader with a stalled
// disk would remain leader while being unable to commit.
type raftGate struct {
	group      *Group
	components *components
}

// Check returns an error if the node must not currently act as leader, vote or acknowledge entries.
func (gate raftGate) Check() error {
	if gate.group.fenceChecks.Load() > 0 {
		return errMayBeSuperseded
	}
	return cmp.Or(gate.checkSuccessor(), gate.components.checkFitness())
}

// Failure returns an error if the node is permanently unable to participate in Raft.
func (gate raftGate) Failure() error {
	return cmp.Or(gate.checkSuccessor(), gate.components.store.Disk.Failure())
}

// WritingFor implements transport.Gate.
func (gate raftGate) WritingFor() time.Duration { return gate.components.store.Disk.WritingFor() }

// checkFitness returns an error if the disk has stalled or failed, or if this node is stepping
// aside.
func (c *components) checkFitness() error {
	return cmp.Or(c.store.Disk.Check(), c.transport.CheckSteppingAside())
}

func (gate raftGate) checkSuccessor() error {
	if gate.group.successorCluster() == "" {
		return nil
	}
	return errSuperseded
}

// rejectIfBlocked reports whether raftGate is blocking this node. If so, it rejects all queued
// writes so that the forwarder or client can retry them on the next leader. The caller passes the
// previous result as wasBlocked so that the cause is only logged once.
func (g *Group) rejectIfBlocked(c *components, wasBlocked bool) bool {
	cause := raftGate{g, c}.Check()
	if cause == nil {
		return false
	}

	if errors.Is(cause, ErrDiskStalled) && !wasBlocked {
		g.log.Error("disk is stalled; suspending heartbeats so that another node can become leader",
			zap.String("log", c.store.Path()), zap.Uint64("term", c.raft.CurrentTerm()), zap.Error(cause))
	}
	if errors.Is(cause, transport.ErrEntriesLost) && !wasBlocked {
		g.log.Error("leader cannot commit; suspending heartbeats so that another node can become leader",
			zap.Uint64("term", c.raft.CurrentTerm()), zap.Error(cause))
	}

	c.proposer.RejectQueued(cmp.Or(g.role.OutOfService(), outcome.NoLeader(cause)))
	return true
}

// diskRecovered logs the completion of a disk write that took longer than Config.DiskTimeout.
func (g *Group) diskRecovered(elapsed time.Duration, write string) {
	g.log.Warn("disk is responding again", zap.String("write", write), zap.Duration("took", elapsed))
	g.wakeMonitor()
}
