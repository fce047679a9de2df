package consensus

import (
	"cmp"
	"fmt"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/hashicorp/raft"
)

// Report returns the current role of the node. It implements healthcheck.Source.
func (g *Group) Report() healthcheck.Report { return g.role.Report() }

// Changed returns a channel that is closed once Report has a new epoch: a new role, term, leader,
// readiness or list of members. It implements healthcheck.Source.
func (g *Group) Changed(epoch string) <-chan struct{} { return g.role.Changed(epoch) }

// Cluster returns the id of the node's cluster, or "" before it has one.
func (g *Group) Cluster() string { return g.dir.Identity().Cluster }

// Term returns this node's current term, or 0 before Raft runs.
func (g *Group) Term() uint64 {
	if p := g.running.Load(); p != nil {
		return p.raft.CurrentTerm()
	}
	return 0
}

// Condition is what a request needs of this node: see Group.Check.
type Condition int

const (
	// InService holds if Raft runs, and the node has been neither removed nor succeeded by another
	// cluster. The error is ErrStarting or ErrOutOfService.
	InService Condition = iota
	// CaughtUp is InService, and the node has caught up with a leader once since its start. Until
	// then, State may lack writes that were acknowledged long ago, because the log on disk does not
	// tell which entries are committed. The error is ErrStarting or ErrLeaderUnreachable.
	CaughtUp
	// Writable is InService, and the node is not stopping. The error is ErrClosed.
	Writable
	// Leading is Writable, and the node leads with a disk that works. The error is ErrNotLeader or
	// ErrNoLeader. The node may lose its leadership right after the check. That is safe, because a
	// deposed leader cannot commit.
	Leading
)

// Check returns nil if a condition holds, and otherwise the error for a request that needs it. It
// does not wait, and allocates nothing if the condition holds.
func (g *Group) Check(c Condition) error {
	if err := g.role.OutOfService(); err != nil {
		return err
	}
	isWrite := c == Writable || c == Leading
	p := g.running.Load()
	switch {
	case isWrite && g.IsStopping():
		return ErrClosed
	case p == nil:
		return g.startingError()
	case c == CaughtUp && !p.reads.Freshness.HasCaughtUp():
		return cmp.Or(p.reads.LeaderUnreachable(), g.startingError())
	case c == Leading:
		return p.checkLeader()
	}
	return nil
}

// checkLeader returns an error unless this node leads, and is fit for it.
func (p *parts) checkLeader() error {
	if p.raft.State() != raft.Leader {
		if _, isKnown := p.replica.OtherLeader(); isKnown {
			return ErrNotLeader
		}
		return ErrNoLeader
	}
	if err := p.checkFitness(); err != nil {
		return outcome.NoLeader(err)
	}
	return nil
}

// startingError returns ErrStarting with the reason why this node does not serve requests yet.
func (g *Group) startingError() error { return fmt.Errorf("%w: %s", ErrStarting, g.Report().Reason) }
