package consensus

import (
	"context"
	"errors"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/internal/reconfig"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/validate"
	"github.com/hashicorp/raft"
)

// Members returns the members according to this node's log, including uncommitted changes. Only the
// leader knows which members have caught up.
func (g *Group) Members() healthcheck.Membership {
	r := g.Report()
	c := g.running.Load() // non-nil if r says that we are the leader
	out := healthcheck.Membership{Node: g.cfg.Name, Cluster: r.Cluster, Term: r.Term, Reason: r.Reason}

	for _, m := range r.Members {
		if m.ID == r.Leader.ID {
			out.Leader = m
		}

		state := healthcheck.MemberState{Member: m}
		if r.Role == healthcheck.RoleLeader {
			id := raft.ServerID(m.Member)
			caughtUp := c.reconfigurer.IsCaughtUp(id, r.Term, healthcheck.DefaultMaxLag)
			state.CaughtUp = &caughtUp
			if !m.Voter {
				state.CatchUpPercent = c.reconfigurer.LastStatus(m.Member).CatchUpPercent
			}
		}
		out.Members = append(out.Members, state)
	}

	if c != nil {
		out.MayJoin = c.reconfigurer.JoinableNames()
	}
	return out
}

// AddMember allows a node with the given name and an empty data directory to join, regardless of
// the settings. The node starts as a learner and is promoted once it has caught up; use Members to
// follow its progress. AddMember can be called on any node.
//
// The error wraps ErrNotLeader if ctx is done before a leader is found, or ErrOutcomeUnknown if the
// change may still take effect. Use ChangeCode to distinguish between errors. The code is
// lists_only_itself if the sole member would create a second cluster after losing its data.
func (g *Group) AddMember(ctx context.Context, name string) error {
	if err := validate.Name(name); err != nil {
		return err
	}
	return g.changeMembers(ctx, reconfig.Change{Add: name})
}

// RemoveMember removes a member and waits for the change to commit. If the member is the leader, it
// transfers leadership first. The name cannot be reused until it is passed to AddMember.
// RemoveMember can be called on any node.
//
// In addition to the errors that AddMember returns, it can fail with the ChangeCode not_a_member,
// last_voter or no_majority.
func (g *Group) RemoveMember(ctx context.Context, name string) error {
	if err := validate.Name(name); err != nil {
		return err
	}
	return g.changeMembers(ctx, reconfig.Change{Remove: name})
}

// TransferLeadership transfers leadership to the named member, or to the voter with the longest log
// if name is empty. It can be called on any node.
//
// In addition to the errors that RemoveMember returns, it fails with the ChangeCode cannot_lead if
// the member is a learner, is down or unresponsive, is missing log entries, or cannot connect to a
// majority.
func (g *Group) TransferLeadership(ctx context.Context, name string) error {
	return g.changeMembers(ctx, reconfig.Change{TransferTo: name})
}

// ChangeCode returns the machine-readable code for a membership change error, such as
// "not_a_member". It returns "internal" if the error has no code.
func ChangeCode(err error) string { return reconfig.ChangeCode(err) }

func (g *Group) changeMembers(ctx context.Context, change reconfig.Change) error {
	if err := validate.Context(ctx); err != nil {
		return err
	}
	if err := g.checkDuty(standing.RequestChange); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(g.ctx, cancel) // a stopping node will never find a leader
	defer stop()

	err := g.running.Load().reconfigurer.RequestChange(ctx, change)
	if g.ctx.Err() != nil && errors.Is(err, ErrNotLeader) && !errors.Is(err, ErrOutcomeUnknown) {
		return ErrClosed
	}
	return err
}
