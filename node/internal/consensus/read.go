package consensus

import (
	"cmp"
	"context"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/hashicorp/raft"
)

// State is this node's copy of the replicated state (package kv). It has only committed writes, and
// only gets newer. Its methods, such as Get, Items and AwaitChange, read it and never wait for other
// nodes. Its field Index is the log index of the last applied entry.
type State = fsm.State

// State returns this node's state, which is empty until Start has loaded a snapshot. A reader first
// makes sure that the state is new enough: see AwaitReadIndex, AwaitApplied and HasWritesBefore.
func (g *Group) State() *State { return &g.fsm.State }

// AwaitReadIndex waits until State has every write that any node has acknowledged before the call. A
// read that follows is linearizable (ReadIndex in Ongaro's thesis, 6.4). A follower asks the leader
// for its commit index, which counts only after a majority has confirmed the leader. Even a leader
// needs that confirmation, because it may have been deposed without knowing it. Calls at the same
// time share their messages, and nothing enters the log.
//
// Config.ReadTimeout limits the wait for the index, and the wait until it is applied. The error wraps
// ErrNoLeader, ErrLeaderUnreachable, ErrBehind, ErrStarting, ErrClosed, ErrOutOfService or the cause of
// ctx.
func (g *Group) AwaitReadIndex(ctx context.Context) error {
	p := g.running.Load()
	if p == nil {
		return g.startingError()
	}
	if err := p.reads.AwaitReadIndex(ctx); err != nil {
		return cmp.Or(g.role.OutOfService(), err) // the node may have left service during the wait
	}
	return nil
}

// AwaitApplied waits until State has the entry with a log index. It proves nothing about later
// entries. The error wraps ErrBehind after Config.ReadTimeout, ErrStarting or ErrClosed.
func (g *Group) AwaitApplied(ctx context.Context, index uint64) error {
	if g.fsm.Index.Load() >= index {
		return nil
	}
	p := g.running.Load()
	if p == nil {
		return g.startingError()
	}
	if p.raft.State() != raft.Leader {
		// Ask the leader for its commit index, which would otherwise arrive with the next append.
		p.reads.ReadIndexRounds.Join() // starts a round, and does not wait for it
	}
	return p.reads.AwaitIndex(ctx, index)
}

// HasWritesBefore reports whether State certainly has every write that was acknowledged before t. It
// sends nothing: the proof is an earlier read index that was requested at t or later. For the zero
// time, it reports whether the node has caught up once since its start.
func (g *Group) HasWritesBefore(t time.Time) bool {
	p := g.running.Load()
	return p != nil && p.reads.Freshness.HasWritesBefore(t)
}

// AwaitOwnCommits is AwaitReadIndex without the confirmation by a majority, and saves a leader that
// round trip. It waits until State has all that this node has committed, and returns the term in which
// the node believes that it leads. It returns 0 if the node does not lead, or if the wait fails.
//
// The node may have been deposed, so the caller must show nothing that it reads until one of two
// proofs has arrived. Either Commit has executed a transaction that checks all these reads, or
// AwaitReadIndex has succeeded later, and Term still returns the same term.
func (g *Group) AwaitOwnCommits(ctx context.Context) (term uint64) {
	if g.Check(Leading) != nil || ctx.Err() != nil {
		return 0
	}
	return g.running.Load().reads.AwaitOwnCommits(ctx)
}
