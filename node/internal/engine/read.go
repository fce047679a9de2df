package engine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/fsm"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// Reasons why a read is rejected, besides ErrNoLeader, ErrLeaderUnreachable, ErrBehind, ErrStarting, ErrClosed and
// ErrOutOfService.
var (
	ErrTooStale   = errors.New("this node cannot confirm that its state is as recent as requested")
	ErrWeakerRead = errors.New("this node allows no weaker consistency than its default")
)

// Value is the result of Get. The caller must not change its bytes.
type Value struct {
	Value  []byte
	ETag   ETag
	Writes uint64        // writes to the key since it was created
	TTL    time.Duration // what is left of it; 0: the key does not expire
	Found  bool
	Index  uint64 // log index of the state that was read
}

// Get reads a key, on any node, from a state that is new enough for o. If the node has no such state within 2 seconds,
// Get returns ErrNoLeader, ErrLeaderUnreachable, ErrBehind, ErrTooStale or ErrOutOfService. If the key does not exist,
// Value.Found is false, and the error is nil.
func (n *Node) Get(ctx context.Context, key []byte, o ReadOptions) (Value, error) {
	if err := input.CheckKey(key); err != nil {
		return Value{}, err
	}
	f, err := n.upToDate(ctx, o)
	if err != nil {
		return Value{}, err
	}
	return valueOf(f, key), nil
}

// Reader reads the state of a node at the time of each call. Node.Reader makes a Reader.
type Reader struct{ fsm *fsm.FSM }

// Reader waits until the state of this node is new enough for o. All reads through the Reader see such a state,
// so they share one wait. After 2 s, the error is ErrNoLeader, ErrLeaderUnreachable, ErrBehind, ErrTooStale or ErrOutOfService.
func (n *Node) Reader(ctx context.Context, o ReadOptions) (Reader, error) {
	f, err := n.upToDate(ctx, o)
	return Reader{f}, err
}

// Get returns the value of a key.
func (state Reader) Get(key []byte) Value {
	return valueOf(state.fsm, key)
}

// valueOf returns the current value of a key.
func valueOf(f *fsm.FSM, key []byte) Value {
	it, ok, index, now := f.Get(key)
	if it.Deadline != 0 {
		now += f.SinceEntry()
	}
	return Value{Value: it.Value, ETag: ETag(it.Rev), Writes: it.Writes, TTL: ttlOf(it, now), Found: ok, Index: index}
}

// ttlOf returns what is left of an item's TTL at a cluster time. It is 0 only if there is no TTL.
func ttlOf(it kv.Item, now uint64) time.Duration {
	if it.Deadline == 0 {
		return 0
	}
	return max(time.Duration(it.Deadline-now), time.Millisecond)
}

// upToDate waits until the state of this node is new enough for o, and returns the state machine. The caller can read it at
// any time, because it only gets newer. For the most frequent read, which does not wait, upToDate allocates nothing.
func (n *Node) upToDate(ctx context.Context, o ReadOptions) (*fsm.FSM, error) {
	if err := input.CheckContext(ctx); err != nil {
		return nil, err
	}
	var oldest time.Time // the state must have all writes that were acknowledged before
	switch {
	case o.MaxStaleness < 0:
		return nil, fmt.Errorf("max staleness: %w: %v is negative", ErrBadInput, o.MaxStaleness)
	case o.MaxStaleness > 0:
		oldest = time.Now().Add(-o.MaxStaleness)
	}
	c := n.core.Load()
	if c == nil {
		return nil, n.startingError()
	}
	level, err := n.level(o.Level)
	if err != nil {
		return nil, err
	}
	if c.FSM.Index.Load() < o.MinIndex {
		if c.Raft.State() != raft.Leader {
			c.reads.LocalRounds.Join() // asks the leader for its commit index, which would otherwise arrive with the next append
		}
		if err := c.reads.AwaitIndex(ctx, o.MinIndex); err != nil {
			return nil, err
		}
	}
	if level == Eventual && c.reads.Fresh.Covers(oldest) || level == Lease && c.reads.AwaitLeased(ctx) || staleReads() {
		return c.FSM, nil
	}
	if err := c.reads.AwaitReadIndex(ctx); err != nil {
		if out := c.role.OutOfService(); out != nil { // the node may have left service during the wait
			return nil, out
		}
		if level == Eventual && !errors.Is(err, ErrClosed) { // another node may have a newer state
			return nil, fmt.Errorf("%w: %w", ErrTooStale, err)
		}
		return nil, err
	}
	return c.FSM, nil
}

// level returns the level of a read that asks for this level, or an error if this node cannot serve such reads.
//
// After a start, a node serves no Eventual reads until it has caught up with a leader once. The log on disk does not tell
// which entries are committed, so the state is that of the last snapshot, and may lack writes that were acknowledged long
// ago. Reads with stronger levels wait until the node has caught up.
func (n *Node) level(asked Level) (Level, error) {
	if err := n.role.OutOfService(); err != nil {
		return 0, err
	}
	level := asked
	switch {
	case asked > Eventual:
		return 0, fmt.Errorf("consistency: %w: %v does not exist", ErrBadInput, asked)
	case asked == LevelDefault:
		level = n.cfg.ReadLevel
	case asked > n.cfg.ReadLevel && !n.cfg.WeakerReads:
		return 0, fmt.Errorf("%w: the request asks for %v, and the default is %v", ErrWeakerRead, asked, n.cfg.ReadLevel)
	}
	if level == Eventual {
		if n.closed.Load() { // the other nodes continue to write, and this state stays as it is
			return 0, ErrClosed
		}
		if c := n.core.Load(); c == nil || !c.reads.Fresh.Known() {
			return 0, n.startingError()
		}
	}
	return level, nil
}
