package consensus

import (
	"cmp"
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"go.uber.org/zap"
)

// standingChanged logs when the node goes out of service or returns, fails the writes that it can no
// longer complete, and publishes its new role to long-polling balancers.
func (g *Group) standingChanged(c standing.Cause, reason string) {
	switch {
	case !c.IsOutOfService():
	case reason == "":
		g.log.Info("this node is back in service")
	default:
		g.log.Error("this node is out of service", zap.String("reason", reason))
		if running := g.running.Load(); running != nil {
			running.forwarder.Interrupt()
		}
	}

	if g.role != nil { // nil if the data directory could not be opened
		g.role.Report()
	}
}

// refusesWrites reports whether this node would reject every client's write even if it were the leader.
func (g *Group) refusesWrites() bool {
	return cmp.Or(g.standing.Check(standing.Write), g.standing.Check(standing.Lead), g.CheckTokens()) != nil
}

// rejectIfBlocked reports whether this node must not replicate. If so, it rejects all queued
// writes so that the forwarder or client can retry them on the next leader. The caller passes the
// previous result as wasBlocked so that the cause is only logged once.
func (g *Group) rejectIfBlocked(c *components, wasBlocked bool) bool {
	cause := g.standing.Check(standing.Replicate)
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

	c.proposer.RejectQueued(cmp.Or(g.standing.Check(standing.Serve), outcome.NoLeader(cause)))
	return true
}

// diskRecovered logs the completion of a disk write that took longer than Config.DiskTimeout.
func (g *Group) diskRecovered(elapsed time.Duration, write string) {
	g.log.Warn("disk is responding again", zap.String("write", write), zap.Duration("took", elapsed))
	g.wakeMonitor()
}
