package consensus

import (
	"context"
	"errors"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/internal/roster"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/hashicorp/raft"
)

// Members returns the members according to this node's log, including changes that are not
// committed yet. Only the leader knows which members have caught up.
func (g *Group) Members() healthcheck.Membership {
	r := g.Report()
	p := g.running.Load() // not nil if the report has the role leader
	out := healthcheck.Membership{Node: g.cfg.ID, Cluster: r.Cluster, Term: r.Term, Reason: r.Reason}
	for _, m := range r.Members {
		if m.ID == r.Leader.ID {
			out.Leader = m
		}
		state := healthcheck.MemberState{Member: m}
		if r.Role == healthcheck.RoleLeader {
			id := raft.ServerID(m.Member)
			caughtUp := p.roster.IsCaughtUp(id, r.Term, healthcheck.DefaultMaxLag)
			state.CaughtUp = &caughtUp
			if !m.Voter {
				state.CatchUpPercent = p.roster.LastStatus(m.Member).CatchUpPercent
			}
		}
		out.Members = append(out.Members, state)
	}
	if p != nil {
		out.MayJoin = p.roster.NamesThatMayJoin()
	}
	return out
}

// AddMember allows a node with this name and an empty data directory to join, regardless of the
// settings. When the node starts, it becomes a learner, and a voter once it has caught up: see
// Members. AddMember can be called on any node.
//
// An error wraps ErrNotLeader if no leader was found before ctx was done, or ErrUnknown if the change may
// still happen. ChangeCode tells all errors apart.
func (g *Group) AddMember(ctx context.Context, name string) error {
	if err := input.CheckName(name); err != nil {
		return err
	}
	return g.changeMembers(ctx, roster.Change{Add: name})
}

// RemoveMember removes a member, and returns when the change is committed. No node can join with
// this name until AddMember allows it again. If the member is the leader, it transfers leadership
// first. RemoveMember can be called on any node.
//
// An error has the ChangeCode not_a_member, last_voter or no_majority, or is one of the errors of
// AddMember.
func (g *Group) RemoveMember(ctx context.Context, name string) error {
	if err := input.CheckName(name); err != nil {
		return err
	}
	return g.changeMembers(ctx, roster.Change{Remove: name})
}

// TransferLeadership transfers leadership to the named member. If the name is empty, the leader
// chooses the voter with the longest log. TransferLeadership can be called on any node.
//
// An error has the ChangeCode cannot_lead if the member is a learner, is down, hangs, lacks a part of
// the log or cannot connect to a majority. Otherwise it is one of the errors of RemoveMember.
func (g *Group) TransferLeadership(ctx context.Context, name string) error {
	return g.changeMembers(ctx, roster.Change{TransferTo: name})
}

// ChangeCode returns the machine-readable code for an error of a change of members, such as
// not_a_member, or "internal" if it has none.
func ChangeCode(err error) string { return roster.ChangeCode(err) }

func (g *Group) changeMembers(ctx context.Context, change roster.Change) error {
	if err := input.CheckContext(ctx); err != nil {
		return err
	}
	p := g.running.Load()
	switch {
	case g.isDraining.Load():
		return ErrClosed
	case p == nil:
		return g.startingError()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(g.ctx, cancel) // a stopping node will never find a leader
	defer stop()
	err := p.roster.RequestChange(ctx, change)
	if g.ctx.Err() != nil && errors.Is(err, ErrNotLeader) && !errors.Is(err, ErrUnknown) {
		return ErrClosed
	}
	return err
}
