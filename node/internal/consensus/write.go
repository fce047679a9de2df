package consensus

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/batch"
	"github.com/dengine/dengine/node/internal/consensus/internal/forward"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// Commit executes a put, delete or transaction once. It returns the result after a majority has
// persisted the command and this node has applied it. A failed condition or check is reported in
// kv.Result.Status rather than as an error. Every error wraps ErrNotApplied or ErrOutcomeUnknown
// along with the cause.
//
// lock is nil unless cmd is an optimistic transaction. Commit releases it if it is held.
//
// A follower forwards the command to the leader and learns the outcome from its own log. If the
// leader changes, Commit resends the command once the log shows that the previous attempt was lost.
// It does not retry after ErrOverloaded, ErrKeyShareExceeded or ErrNoSpace.
//
// If there is no leader, Commit waits for up to Config.WriteTimeout. It then returns
// ErrOutcomeUnknown if an attempt is still in doubt, and otherwise an error wrapping ErrNotApplied
// and ErrNoLeader. If this node installs a snapshot while Commit is waiting, a command without a
// deduplication id (kv.Command.ID) fails with ErrOutcomeUnknown.
func (g *Group) Commit(ctx context.Context, cmd *kv.Command, lock *KeyLock) (kv.Result, error) {
	var token forward.LockToken
	if lock != nil {
		token = lock.token
		lock.token = 0 // ownership passes to the proposal
	}

	if err := g.Check(Writable); err != nil {
		return kv.Result{}, NotApplied(err)
	}

	ctx, cancel := g.withWriteTimeout(ctx)
	defer cancel()
	return g.running.Load().forwarder.Commit(ctx, cmd, token)
}

// maxWriteExtension is how much longer than Config.WriteTimeout a write can wait while the log is
// advancing. The total must stay below the 30 s that the balancer waits for a node.
const maxWriteExtension = 18 * time.Second

// withWriteTimeout returns a context that is cancelled with cause context.DeadlineExceeded when a
// write should give up. It must only be called while raft is running.
//
// A write waits for Config.WriteTimeout, and for longer if that is not a sign of failure. On a node
// with a slow disk, it queues behind other appends twice: once for the write and once for its
// commit. Another member's slow disk only shows in how slowly the log advances, so the timeout also
// restarts whenever this node applies an entry.
func (g *Group) withWriteTimeout(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	limit := clock.Now().Add(g.cfg.WriteTimeout + maxWriteExtension)
	timeout := g.cfg.WriteTimeout + min(2*g.running.Load().store.Disk.Slowness(), maxWriteExtension)

	timer := time.AfterFunc(timeout, func() {
		for {
			remaining := min(time.Until(limit), timeout-time.Since(g.fsm.AppliedAt()))
			if remaining <= 0 || !clock.Sleep(ctx, remaining) {
				cancel(context.DeadlineExceeded)
				return
			}
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

// WithRetryCheck returns a context that makes Commit call check each time it has waited for a
// leader. If check returns an error, Commit stops retrying. Unlike cancelling the context, this
// never interrupts an attempt and costs nothing for writes that don't have to wait.
func WithRetryCheck(ctx context.Context, check func() error) context.Context {
	return forward.WithRetryCheck(ctx, check)
}

// CommitAsLeader executes a non-write command. It fails if this node is not the leader.
func (g *Group) CommitAsLeader(ctx context.Context, cmd *kv.Command) (kv.Result, error) {
	if err := g.Check(Leading); err != nil {
		return kv.Result{}, NotApplied(err)
	}

	ctx, cancel := g.withWriteTimeout(ctx)
	defer cancel()
	return g.proposeOne(ctx, cmd)
}

// proposeOne appends a single command to the log. It fails if this node is not the leader.
func (g *Group) proposeOne(ctx context.Context, cmd *kv.Command) (kv.Result, error) {
	if err := cmp.Or(g.Check(Leading), g.checkKeyShare(cmd)); err != nil {
		return kv.Result{}, NotApplied(err)
	}
	if changesKeys(cmd) {
		if err := g.lineage.BeforeActing(); err != nil {
			return kv.Result{}, NotApplied(err)
		}
	}
	return g.running.Load().proposer.Propose(ctx, cmd)
}

// changesKeys reports whether cmd is a client's request to change a key.
func changesKeys(cmd *kv.Command) bool {
	return cmd.Op.IsWrite() && (cmd.Txn == nil || len(cmd.Txn.Changes) > 0)
}

// checkKeyShare returns an error if this node is the leader and the client has used up its share of
// the idempotency key table.
func (g *Group) checkKeyShare(cmd *kv.Command) error {
	c := g.running.Load()
	if len(cmd.ID.Key) > 0 && c != nil && c.raft.State() == raft.Leader && g.fsm.ExceedsShare(&cmd.ID) {
		return ErrKeyShareExceeded
	}
	return nil
}

// ErrBatchFull means that a command does not fit in the batch. Commit the batch and add the command
// to the next one.
var ErrBatchFull = errors.New("the batch is full")

// ErrHeld means that a write has to wait for a KeyLock and would delay the rest of the batch. Use
// Group.Commit for that write instead.
var ErrHeld = errors.New("a transaction has a hold on the keys being written")

// A Batch is a list of commands of any kind that are appended to the leader's log together. It is
// not a transaction: the commands are executed in the order they were added, and each has its own
// result.
//
// Unlike Group.Commit, a Batch makes a single attempt on this node and is never forwarded, so the
// caller is responsible for finding the leader and retrying. A Batch is not safe for concurrent
// use.
type Batch struct {
	group       *Group
	commands    batch.Commands
	changesKeys bool // whether any of the commands does
}

// NewBatch returns an empty batch.
func (g *Group) NewBatch() Batch { return Batch{group: g} }

// Add copies cmd into the batch. On failure, it leaves the batch unchanged and returns
// ErrBatchFull, ErrHeld, or an error wrapping ErrNotApplied and ErrKeyShareExceeded.
func (b *Batch) Add(cmd *kv.Command) error {
	if err := b.group.checkKeyShare(cmd); err != nil {
		return NotApplied(err)
	}
	if c := b.group.running.Load(); c != nil && c.forwarder.IsHeld(cmd) {
		return ErrHeld
	}
	if !b.commands.Add(cmd, b.group.cfg.MaxEntryBytes) {
		return ErrBatchFull
	}
	b.changesKeys = b.changesKeys || changesKeys(cmd)
	return nil
}

// Len returns the number of commands in the batch.
func (b *Batch) Len() int { return b.commands.Len() }

// Commit waits for a majority to persist the commands and for this node to apply them, subject to
// Config.WriteTimeout, and returns one result per command. An error applies to the whole batch and
// wraps either ErrNotApplied (for example, if Check(Leading) fails) or ErrOutcomeUnknown. Commit
// leaves the batch empty and ready for reuse.
func (b *Batch) Commit(ctx context.Context) ([]kv.Result, error) {
	defer b.reset()
	if err := b.group.Check(Leading); err != nil {
		return nil, NotApplied(err)
	}
	if b.changesKeys {
		if err := b.group.lineage.BeforeActing(); err != nil {
			return nil, NotApplied(err)
		}
	}

	ctx, cancel := b.group.withWriteTimeout(ctx)
	defer cancel()
	return b.group.running.Load().proposer.ProposeAll(ctx, &b.commands)
}

func (b *Batch) reset() {
	b.commands.Reset()
	b.changesKeys = false
}

// A KeyLock helps an optimistic transaction make progress on heavily contended keys. After a
// conflict (kv.StatusConflict), the transaction calls RecordConflict and Acquire, runs again, and
// then either passes the lock to Group.Commit or calls Release. While the lock is held,
// other transactions that use those keys without locking them fail with a conflict and join the
// queue. After repeated conflicts, plain writes to the ranges that the lock holder read have to
// wait as well.
//
// Locks live in the leader's memory and expire after 250 ms. They only serve to avoid conflicts and
// are not needed for correctness. A KeyLock is not safe for concurrent use.
type KeyLock struct {
	group     *Group
	contender forward.Contender
	keys      []string
	token     forward.LockToken // zero if the lock is not held
}

// NewKeyLock returns an unlocked KeyLock, to be shared by all runs of one transaction.
func (g *Group) NewKeyLock() KeyLock { return KeyLock{group: g} }

// MaxLockDuration is how long a KeyLock lasts unless it is released.
const MaxLockDuration = forward.MaxLockDuration

// NewNamedLock returns an unlocked KeyLock that nodes can use to take turns outside a transaction.
// It blocks no writes.
func (g *Group) NewNamedLock(name string) KeyLock { return KeyLock{group: g, keys: []string{name}} }

// RecordConflict chooses the keys for the next Acquire and returns the one that caused the
// conflict. res is the result of txn, and elapsed is how long it took to run and commit.
func (l *KeyLock) RecordConflict(txn *kv.Txn, res *kv.Result, elapsed time.Duration) (key string) {
	l.keys = forward.LockKeys(txn, res.FailedCheck())
	l.contender.RecordConflict(txn, elapsed)
	return l.keys[0]
}

// Acquire queues on the leader until the lock is granted. It returns without the lock if the leader
// changes, ctx is done or the timeout expires.
func (l *KeyLock) Acquire(ctx context.Context, timeout time.Duration) {
	l.token = l.group.running.Load().forwarder.AcquireLock(ctx, l.keys, &l.contender, timeout)
}

// Release releases the lock if it is held. It does not wait for the leader to respond.
func (l *KeyLock) Release() {
	if l.token != 0 {
		l.group.running.Load().forwarder.ReleaseLock(l.token)
		l.token = 0
	}
}
