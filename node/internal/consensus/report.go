package consensus

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/hashicorp/raft"
)

// Report returns the node's current role. It implements healthcheck.Source.
func (g *Group) Report() healthcheck.Report { return g.role.Report() }

// Changed returns a channel that is closed when the report's epoch changes, meaning that the role,
// term, leader, readiness or member list has changed. It implements healthcheck.Source.
func (g *Group) Changed(epoch string) <-chan struct{} { return g.role.Changed(epoch) }

// Cluster returns the cluster id, or "" if the node does not belong to a cluster yet.
func (g *Group) Cluster() string { return g.dir.Identity().Cluster }

// Origin returns the id of the first cluster in the history of the node's data, or "" if the node does
// not belong to a cluster yet.
func (g *Group) Origin() string { return g.dir.Identity().Origin().Cluster }

// Term returns this node's current term, or 0 if Raft has not started.
func (g *Group) Term() uint64 {
	if c := g.running.Load(); c != nil {
		return c.raft.CurrentTerm()
	}
	return 0
}

// A Condition is a requirement that the node must meet to serve a request; see Group.Check.
type Condition int

const (
	// InService requires that Raft is running, the node has not been removed and its cluster has
	// no successor or rival. Otherwise, Check returns ErrStarting or ErrOutOfService.
	InService Condition = iota

	// CaughtUp is like InService but also requires that the node has caught up with a leader since
	// it started. Until then, Check returns ErrStarting or ErrLeaderUnreachable. The log on disk
	// does not record which entries are committed, so State may be missing even very old writes.
	CaughtUp

	// Writable is like InService but also fails with ErrClosed if the node is stopping.
	Writable

	// Leading is like Writable but also requires that the node is the leader and has a working
	// disk. Otherwise, Check returns ErrNotLeader or ErrNoLeader. The node may lose leadership
	// right after the check, but that is safe because a deposed leader cannot commit.
	Leading
)

// conditionDuties gives the duty that each Condition requires.
var conditionDuties = [...]standing.Duty{
	InService: standing.Serve,
	CaughtUp:  standing.ServeStale,
	Writable:  standing.Write,
	Leading:   standing.Write,
}

// Check returns nil if cond holds, or else the error with which to reject the request. It never
// blocks, and does not allocate on success.
func (g *Group) Check(cond Condition) error {
	if err := g.checkDuty(conditionDuties[cond]); err != nil {
		return err
	}

	c := g.running.Load()
	switch {
	case cond == CaughtUp && !c.reads.Freshness.HasCaughtUp():
		return cmp.Or(c.reads.CheckLeaderReachable(), g.startingError())
	case cond == Leading:
		return g.checkLeader(c)
	}
	return nil
}

// checkDuty is like Standing.Check, but also says what a starting node is waiting for. Standing cannot
// do that, because Report consults it.
func (g *Group) checkDuty(d standing.Duty) error {
	err := g.standing.Check(d)
	if errors.Is(err, ErrStarting) {
		return g.startingError()
	}
	return err
}

// checkLeader returns an error unless this node is a healthy leader.
func (g *Group) checkLeader(c *components) error {
	if c.raft.State() != raft.Leader {
		if _, ok := c.replica.OtherLeader(); ok {
			return ErrNotLeader
		}
		return ErrNoLeader
	}
	if err := g.standing.Check(standing.Lead); err != nil {
		return outcome.NoLeader(err)
	}
	return nil
}

// startingError wraps ErrStarting with the reason that the node is not serving requests yet.
func (g *Group) startingError() error { return fmt.Errorf("%w: %s", ErrStarting, g.Report().Reason) }
