package engine

import (
	"context"
	"errors"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/roster"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/hashicorp/raft"
)

// Members returns the members according to this node's log, including changes that are not
// committed yet. Only the leader knows which members have caught up.
func (n *Node) Members() healthcheck.Membership {
	r := n.Report()
	out := healthcheck.Membership{Node: n.cfg.ID, Cluster: r.Cluster, Term: r.Term, Reason: r.Reason}
	for _, m := range r.Members {
		if m.ID == r.Leader.ID {
			out.Leader = m
		}
		state := healthcheck.MemberState{Member: m}
		if r.Role == healthcheck.RoleLeader {
			id := raft.ServerID(m.Member)
			caughtUp := n.roster.IsCaughtUp(id, r.Term, healthcheck.DefaultMaxLag)
			state.CaughtUp = &caughtUp
			if !m.Voter {
				state.Filled = n.roster.LastStatus(m.Member).Filled
			}
		}
		out.Members = append(out.Members, state)
	}
	if n.hasRaft.Load() {
		out.MayJoin = n.roster.NamesThatMayJoin()
	}
	return out
}

// AddMember allows a node with this name and an empty data directory to join, regardless of the
// settings. When the node starts, it becomes a learner, and a voter once it has caught up: see
// Members. AddMember can be called on any node.
//
// An error wraps roster.ErrIsMember, roster.ErrOldVersions, roster.ErrTooManyNames,
// membership.ErrNotSettled, ErrBadInput, ErrStarting, ErrClosed or ErrOutOfService; ErrNotLeader if
// no leader was found until ctx ended; or ErrUnknown if the change may still happen.
func (n *Node) AddMember(ctx context.Context, name string) error {
	if err := input.CheckName(name); err != nil {
		return err
	}
	return n.changeMembers(ctx, roster.Change{Add: name})
}

// RemoveMember removes a member, and returns when the change is committed. No node can join with
// this name until AddMember allows it again. If the member is the leader, it transfers leadership
// first. RemoveMember can be called on any node.
//
// An error wraps membership.ErrNotMember, membership.ErrLastVoter, membership.ErrNoMajority, or one
// of the errors of AddMember.
func (n *Node) RemoveMember(ctx context.Context, name string) error {
	if err := input.CheckName(name); err != nil {
		return err
	}
	return n.changeMembers(ctx, roster.Change{Remove: name})
}

// TransferLeadership transfers leadership to the named member. If the name is empty, the leader
// chooses the voter with the longest log. TransferLeadership can be called on any node.
//
// An error wraps election.ErrCannotLead if the member is a learner, is down, hangs, lacks a part of
// the log or cannot connect to a majority, or one of the errors of RemoveMember.
func (n *Node) TransferLeadership(ctx context.Context, name string) error {
	return n.changeMembers(ctx, roster.Change{TransferTo: name})
}

func (n *Node) changeMembers(ctx context.Context, change roster.Change) error {
	if err := input.CheckContext(ctx); err != nil {
		return err
	}
	switch {
	case n.isDraining.Load():
		return ErrClosed
	case !n.hasRaft.Load():
		return n.startingError()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(n.ctx, cancel) // a node that ends does not find a leader any more
	defer stop()
	err := n.roster.RequestChange(ctx, change)
	if n.ctx.Err() != nil && errors.Is(err, ErrNotLeader) && !errors.Is(err, ErrUnknown) {
		return ErrClosed
	}
	return err
}
