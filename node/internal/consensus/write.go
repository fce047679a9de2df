package consensus

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/batch"
	"github.com/dengine/dengine/node/internal/consensus/internal/forward"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// Commit executes a put, a delete or a transaction once and returns its result after a majority
// has it on disk and this node has applied it. A condition or a check that does not hold is not an error:
// see kv.Result.Status. An error wraps ErrNotApplied or ErrUnknown, and the cause. lock belongs to an
// optimistic transaction, and is nil for other commands. If it is held, Commit releases it.
//
// A follower forwards the command to the leader, and learns the outcome from its own log. If the
// leader changes, Commit sends the command again once the log shows that the earlier attempt is lost.
// Without a leader, Commit waits for Config.WriteTimeout. It then returns ErrUnknown if an attempt is
// undecided, and otherwise ErrNotApplied with ErrNoLeader. It does not retry after ErrOverloaded,
// ErrKeyShare or ErrNoRoom. If this node installs a snapshot during the wait, a command without a
// deduplication id (kv.Command.ID) fails with ErrUnknown.
func (g *Group) Commit(ctx context.Context, cmd *kv.Command, lock *KeyLock) (kv.Result, error) {
	var token forward.LockToken
	if lock != nil {
		token = lock.token
		lock.token = 0 // the proposal releases it
	}
	if err := g.Check(Writable); err != nil {
		return kv.Result{}, NotApplied(err)
	}
	p := g.running.Load()
	// On a follower with a slow disk, the write and its commit each wait behind other appends.
	ctx, cancel := context.WithTimeout(ctx, g.cfg.WriteTimeout+2*p.store.Disk.Slowness())
	defer cancel()
	return p.forwarder.Commit(ctx, cmd, token)
}

// WithRetryCheck returns a context with which Commit calls check after each wait for a leader. If check
// returns an error, Commit makes no further attempt. Unlike context cancellation, this never interrupts
// an attempt, and adds no cost to a write that does not wait.
func WithRetryCheck(ctx context.Context, check func() error) context.Context {
	return forward.WithRetryCheck(ctx, check)
}

// CommitAsLeader executes a command other than a write, if this node is the leader.
func (g *Group) CommitAsLeader(ctx context.Context, cmd *kv.Command) (kv.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, g.cfg.WriteTimeout)
	defer cancel()
	return g.proposeOne(ctx, cmd)
}

// proposeOne appends a command to the log of this leader.
func (g *Group) proposeOne(ctx context.Context, cmd *kv.Command) (kv.Result, error) {
	if err := cmp.Or(g.Check(Leading), g.checkKeyShare(cmd)); err != nil {
		return kv.Result{}, NotApplied(err)
	}
	return g.running.Load().proposer.Propose(ctx, cmd)
}

// checkKeyShare returns an error if this node leads, and the client has used up its share of the room
// for idempotency keys.
func (g *Group) checkKeyShare(cmd *kv.Command) error {
	p := g.running.Load()
	if len(cmd.ID.Key) > 0 && p != nil && p.raft.State() == raft.Leader && g.fsm.ExceedsShare(&cmd.ID) {
		return ErrKeyShare
	}
	return nil
}

// ErrBatchFull means that a batch has no room for another command. Commit the batch, and add the
// command to the next one.
var ErrBatchFull = errors.New("the batch is full")

// ErrHeld means that a write must wait for a KeyLock, and would delay the rest of its batch. Pass the
// write to Group.Commit.
var ErrHeld = errors.New("a transaction has a hold on the keys being written")

// Batch has commands of any kind that enter the leader's log together. They are executed in the order
// in which they were added, each with its own result: a batch is not a transaction. Unlike Group.Commit, a
// batch makes one attempt at this node, and is never forwarded. It is for callers that find the leader
// and retry by themselves. Only one goroutine at a time can use it.
type Batch struct {
	group    *Group
	commands batch.Commands
}

// NewBatch returns an empty batch.
func (g *Group) NewBatch() Batch { return Batch{group: g} }

// Add adds a copy of a command. The error is ErrBatchFull, ErrHeld, or ErrNotApplied with ErrKeyShare.
// After an error, the batch is unchanged.
func (b *Batch) Add(cmd *kv.Command) error {
	if err := b.group.checkKeyShare(cmd); err != nil {
		return NotApplied(err)
	}
	if p := b.group.running.Load(); p != nil && p.forwarder.IsHeld(cmd) {
		return ErrHeld
	}
	if !b.commands.Add(cmd, b.group.cfg.MaxEntryBytes) {
		return ErrBatchFull
	}
	return nil
}

// Len returns the number of commands.
func (b *Batch) Len() int { return b.commands.Len() }

// Commit returns a result for each command, after a majority has them on disk and this node has applied
// them. It waits for at most Config.WriteTimeout. An error is that of all commands, and wraps
// ErrNotApplied, for example with that of Check(Leading), or ErrUnknown. Afterwards, the batch is empty
// and can be used again.
func (b *Batch) Commit(ctx context.Context) ([]kv.Result, error) {
	defer b.commands.Reset()
	if err := b.group.Check(Leading); err != nil {
		return nil, NotApplied(err)
	}
	ctx, cancel := context.WithTimeout(ctx, b.group.cfg.WriteTimeout)
	defer cancel()
	return b.group.running.Load().proposer.ProposeAll(ctx, &b.commands)
}

// KeyLock lets an optimistic transaction succeed on keys that many others write. After a conflict
// (kv.StatusConflict), the transaction calls NoteConflict and Acquire, runs again, and passes the lock
// to Group.Commit or calls Release. While it has the lock, transactions without one conflict at these
// keys, and queue behind it. After repeated conflicts, plain writes into what it has read wait too.
//
// The locks are in the leader's memory, and last for at most 250 ms. They only prevent conflicts: a
// transaction is correct without one. Only one goroutine at a time can use a KeyLock.
type KeyLock struct {
	group     *Group
	contender forward.Contender
	keys      []string
	token     forward.LockToken // 0 while the lock is not held
}

// NewKeyLock returns a lock that is not held, for all runs of one transaction.
func (g *Group) NewKeyLock() KeyLock { return KeyLock{group: g} }

// NoteConflict chooses the keys for the next Acquire, and returns the one that has caused the
// conflict. res is the result of txn, and took how long its run and its commit have taken.
func (l *KeyLock) NoteConflict(txn *kv.Txn, res *kv.Result, took time.Duration) (key string) {
	l.keys = forward.LockKeys(txn, res.FailedCheck())
	l.contender.NoteConflict(txn, took)
	return l.keys[0]
}

// Acquire waits in the leader's queues until the transaction has the lock. It returns without the lock
// if the leader changes, if ctx is done, or after timeout.
func (l *KeyLock) Acquire(ctx context.Context, timeout time.Duration) {
	l.token = l.group.running.Load().forwarder.AcquireLock(ctx, l.keys, &l.contender, timeout)
}

// Release gives up the lock, if it is held. It does not wait for the leader.
func (l *KeyLock) Release() {
	if l.token != 0 {
		l.group.running.Load().forwarder.ReleaseLock(l.token)
		l.token = 0
	}
}
