package consensus

import (
	"cmp"
	"context"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/hashicorp/raft"
)

// State is this node's copy of the replicated state; see package kv. It contains only committed
// writes and never moves backwards. Methods such as Get, Items and AwaitChange read locally and
// never wait for other nodes. The Index field is the index of the last applied log entry.
type State = fsm.State

// State returns this node's state, which is empty until Start has loaded a snapshot. Before reading
// it, use AwaitReadIndex, AwaitApplied or HasWritesBefore to make sure that it is recent enough.
func (g *Group) State() *State { return &g.fsm.State }

// AwaitReadIndex waits until State includes every write acknowledged by any node before the call,
// so that a subsequent read is linearizable (ReadIndex in Ongaro's thesis, 6.4).
//
// A follower requests the leader's commit index, which is only valid once a majority has confirmed
// the leader. The leader needs this confirmation for its own reads too, because it may have been
// deposed without knowing it. Concurrent calls share the same messages, and nothing is written to
// the log.
//
// Config.ReadTimeout applies both to obtaining the index and to waiting for it to be applied. The
// error wraps ErrNoLeader, ErrLeaderUnreachable, ErrBehind, ErrStarting, ErrClosed, ErrOutOfService
// or the context's cause.
func (g *Group) AwaitReadIndex(ctx context.Context) error {
	c := g.running.Load()
	if c == nil {
		return g.startingError()
	}
	if err := g.guard.AwaitRivalsKnown(ctx); err != nil {
		return err
	}

	err := c.reads.AwaitReadIndex(ctx)
	return cmp.Or(g.standing.Check(standing.Serve), err) // the node may have gone out of service while we waited
}

// AwaitApplied waits until the entry at index has been applied to State. It makes no guarantees
// about later entries. The error wraps ErrStarting or ErrClosed, or ErrBehind if Config.ReadTimeout
// expires.
func (g *Group) AwaitApplied(ctx context.Context, index uint64) error {
	if g.fsm.Index.Load() >= index {
		return nil
	}

	c := g.running.Load()
	if c == nil {
		return g.startingError()
	}

	if c.raft.State() != raft.Leader {
		// Request the leader's commit index instead of waiting for the next append to deliver it.
		c.reads.ReadIndexRounds.Join() // does not block
	}
	return c.reads.AwaitIndex(ctx, index)
}

// HasWritesBefore reports whether State is known to include every write acknowledged before t. It
// does not contact other nodes, relying instead on a read index that was requested at or after t.
// If t is zero, it reports whether the node has caught up at least once since it started.
func (g *Group) HasWritesBefore(t time.Time) bool {
	c := g.running.Load()
	return c != nil && c.reads.Freshness.HasWritesBefore(t)
}

// AwaitOwnCommits is like AwaitReadIndex but saves the leader a round trip by not confirming its
// leadership. It waits until State includes everything this node has committed, and returns the
// term in which the node believes it is the leader. It returns 0 if the node is not the leader or
// the wait fails.
//
// Because the node may have been deposed, the caller must not reveal anything it reads until either
//
//   - Commit has executed a transaction that validates all of those reads, or
//   - a later AwaitReadIndex has succeeded and Term is unchanged.
func (g *Group) AwaitOwnCommits(ctx context.Context) (term uint64) {
	if g.Check(Leading) != nil || ctx.Err() != nil {
		return 0
	}
	return g.running.Load().reads.AwaitOwnCommits(ctx)
}

// InTouch returns a context that is cancelled once this node has been unable to confirm that State is
// current for about 3 s, or longer on a slow network. Its cause wraps ErrNoLeader, ErrStarting or
// ErrClosed.
func (g *Group) InTouch() context.Context {
	if c := g.running.Load(); c != nil {
		return c.reads.InTouch()
	}

	ctx, cancel := context.WithCancelCause(context.Background())
	cancel(g.startingError())
	return ctx
}
