package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

// retryPause is the time between two attempts of awaitLinearizable.
const retryPause = 10 * time.Millisecond

// Update runs f and commits its writes, in a linearizable step. If id is set, request identifies
// what the client asks for, and a retry of the request gets the stored result without a call of f.
// An error is that of f, or wraps ErrNotApplied or ErrUnknown.
//
// The transaction is optimistic: f runs on this node without locks, and the log entry has its
// writes and a check for each of its reads. If another write has changed what f has read, the state
// machine reports a conflict, and Update runs f again.
func (n *Node) Update(ctx context.Context, id DedupID, request []byte, f func(*txn.Tx) error) (result Result, _ error) {
	if err := cmp.Or(input.CheckContext(ctx), id.validate()); err != nil {
		return Result{}, consensus.NotApplied(err)
	}
	if id.Sequence != 0 { // not forwarded: see Do
		if err := n.Group.Check(consensus.Leading); err != nil {
			return Result{}, consensus.NotApplied(err)
		}
	}
	u := update{node: n, f: f, lock: n.Group.NewKeyLock()}
	u.command = kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{IsOptimistic: true}}
	id.addTo(&u.command, request)
	faultDropDedupID(&u.command)
	var conflicts Conflicts
	defer func() { result.Conflicts = conflicts }()
	var deadline time.Time // for conflicts; it starts with the first one
	for {
		attemptBegan := time.Now()
		res, err := u.attempt(ctx)
		switch {
		case err == errDeposed:
			continue
		case errors.Is(err, ErrNotYet):
			deadline = time.Time{}
			if err := n.awaitNextRun(ctx, u.command.Txn.Checks, err); err != nil {
				return Result{}, consensus.NotApplied(err)
			}
			continue
		case err != nil:
			return Result{}, err
		case res.Status != kv.StatusConflict:
			return n.resultOf(&res)
		}
		// Transactions that conflict over a key queue at the leader, so that they do not conflict again.
		conflicts.Count++
		conflicts.lastKey = u.lock.NoteConflict(u.command.Txn, &res, time.Since(attemptBegan))
		deadline = cmp.Or(deadline, time.Now().Add(n.cfg.WriteTimeout))
		left := time.Until(deadline)
		if left <= 0 {
			return Result{}, consensus.NotApplied(fmt.Errorf("%w for %v", ErrContended, n.cfg.WriteTimeout))
		}
		u.lock.Acquire(ctx, left)
	}
}

// Conflicts describes the runs of an Update that were dropped because of other writes. Errors do not
// name the key, because a program may show them to its visitors.
type Conflicts struct {
	Count   int
	lastKey string
}

// Prefix returns the key of the last conflict up to its last slash, for logging. The rest may be a
// secret, so the result is "" for a key without a slash.
func (c Conflicts) Prefix() string {
	prefix := c.lastKey[:strings.LastIndexByte(c.lastKey, '/')+1]
	return prefix[:min(len(prefix), 100)]
}

// update has the state of one call of Update across its attempts.
type update struct {
	node    *Node
	f       func(*txn.Tx) error
	command kv.Command
	lock    consensus.KeyLock // held only after a conflict

	// unconfirmedTerm is the term in which this node must still lead, for the state of the attempt to
	// be linearizable. It is 0 if no proof is necessary.
	unconfirmedTerm uint64
}

// errDeposed means that an attempt may have read an old state, and must be repeated.
var errDeposed = errors.New("the leader changed during the transaction")

// attempt runs the function once, and commits its writes.
//
// The leader runs the function without asking a majority whether it still leads, because the commit
// checks all reads anyway. That saves a round trip. Every other result needs confirmState.
func (u *update) attempt(ctx context.Context) (kv.Result, error) {
	n := u.node
	defer u.lock.Release()
	u.unconfirmedTerm = n.Group.AwaitOwnCommits(ctx)
	if u.unconfirmedTerm == 0 {
		if err := n.awaitLinearizable(ctx); err != nil {
			return kv.Result{}, consensus.NotApplied(err)
		}
	}
	// Take the state before looking for a stored result. In the other order, a retry of the request
	// could commit in between, and f would see its effects.
	state := n.state.Items()
	if u.hasDedupID() {
		if res, found := n.state.StoredResult(&u.command.ID, u.command.Txn.Checksum); found {
			return res, u.confirmState(ctx) // the key may have expired, and have another result now
		}
	}
	needsCommit, err := u.run(ctx, state)
	if needsCommit {
		return n.Group.Commit(ctx, &u.command, &u.lock)
	}
	if err := u.confirmState(ctx); err != nil {
		return kv.Result{}, err
	}
	return kv.Result{Index: state.Index(), Response: string(u.command.Txn.Response)}, err
}

// confirmState returns an error unless the state that the attempt has read was linearizable. It asks a
// majority at most once for each attempt, so the caller must propagate any error.
func (u *update) confirmState(ctx context.Context) error {
	term := u.unconfirmedTerm
	if term == 0 {
		return nil
	}
	u.unconfirmedTerm = 0
	if err := u.node.awaitLinearizable(ctx); err != nil {
		return consensus.NotApplied(err)
	}
	if u.node.Group.Term() != term {
		return errDeposed
	}
	return nil
}

func (u *update) hasDedupID() bool { return u.command.ID.Sequence != 0 || len(u.command.ID.Key) > 0 }

// run calls the function on a state, fills the command, and reports whether it must enter the log.
func (u *update) run(ctx context.Context, state kv.Items) (needsCommit bool, err error) {
	n := u.node
	hasReturned := false
	defer func() {
		if hasReturned {
			return
		}
		if err = u.confirmState(ctx); err != nil {
			_ = recover() // an old state may have caused the panic
		}
	}()
	if n.cfg.RepeatUpdates {
		_ = u.f(txn.New(state, n.Group.Cluster(), n.cfg.MaxValueBytes))
	}
	tx := txn.New(state, n.Group.Cluster(), n.cfg.MaxValueBytes)
	err = u.f(tx)
	hasReturned = true
	if err != nil && !errors.Is(err, ErrNotYet) {
		// tx must not be read: a handler that has timed out may still be using it.
		return false, err
	}
	t := u.command.Txn
	t.Checks = tx.Checks()
	t.Changes = tx.Changes()
	t.Response = tx.Response
	if invalid := cmp.Or(tx.Err(), context.Cause(ctx)); invalid != nil {
		return false, consensus.NotApplied(invalid)
	}
	// With a deduplication id, even a transaction without writes enters the log. Otherwise, a retry could
	// answer "no funds" while the original request is still on its way, and commits later.
	isRead := len(t.Changes) == 0 && !u.hasDedupID()
	if err != nil || isRead {
		return false, err
	}
	if err := txn.Check(t, n.cfg.MaxValueBytes); err != nil {
		return false, consensus.NotApplied(err)
	}
	if tx.WasBehind() { // no check of the commit covers that
		err = u.confirmState(ctx)
	}
	return err == nil, err
}

// awaitLinearizable waits until this node has applied all writes that were acknowledged before the
// call. Without a leader, it tries again for Config.WriteTimeout, which is longer than a read waits.
func (n *Node) awaitLinearizable(ctx context.Context) error {
	began := time.Now()
	for {
		err := n.awaitState(ctx, ReadOptions{Level: Linearizable})
		if err != nil && n.Context().Err() != nil {
			return consensus.ErrClosed
		}
		canRetry := isTransient(err) && time.Since(began) <= n.cfg.WriteTimeout
		if !canRetry || !clock.Sleep(ctx, retryPause) {
			return err
		}
	}
}

// isTransient reports whether an error of a read may go away with the next leader.
func isTransient(err error) bool {
	return errors.Is(err, consensus.ErrNoLeader) || errors.Is(err, consensus.ErrLeaderUnreachable) ||
		errors.Is(err, consensus.ErrBehind) || errors.Is(err, consensus.ErrStarting)
}

// View runs f on a state that is new enough for o, and returns what f has read. An error is that of
// f, or wraps ErrNotApplied.
func (n *Node) View(ctx context.Context, o ReadOptions, f func(*txn.Tx) error) (*txn.Tx, error) {
	if err := n.awaitState(ctx, o); err != nil {
		return nil, consensus.NotApplied(err)
	}
	return n.view(f)
}

// readError is the error of a read-only transaction. Like the error of any transaction that wrote
// nothing, it matches consensus.ErrNotApplied, but its message does not mention a write.
type readError struct{ error }

func (e readError) Unwrap() []error { return []error{consensus.ErrNotApplied, e.error} }

// ViewLocal runs f on the present state of this node, once the node has caught up, and as long as it
// is in service. Unlike View, it ignores Config.WeakerReads, and also works after Close.
func (n *Node) ViewLocal(f func(*txn.Tx) error) error {
	if err := n.Group.Check(consensus.CaughtUp); err != nil {
		return readError{err}
	}
	_, err := n.view(f)
	return err
}

// view runs f in a read-only transaction on the present state.
func (n *Node) view(f func(*txn.Tx) error) (*txn.Tx, error) {
	tx := txn.NewReadOnly(n.state.Items(), n.Group.Cluster())
	err := f(tx)
	hasEnded := err == nil || errors.Is(err, ErrNotYet) // otherwise, a goroutine may still use tx
	if hasEnded && tx.Err() != nil {
		err = readError{tx.Err()}
	}
	return tx, err
}

// Watch runs f on a linearizable state, and again whenever what f has read changes. It returns when f
// returns an error other than ErrNotYet.
//
// With isOnce, Watch also returns when f returns nil, or when there is no leader for
// Config.WriteTimeout. Without isOnce, it waits for a leader indefinitely.
func (n *Node) Watch(ctx context.Context, isOnce bool, f func(*txn.Tx) error) error {
	for {
		err := n.awaitLinearizable(ctx)
		if !isOnce && isTransient(err) && ctx.Err() == nil {
			continue
		}
		if err != nil {
			return readError{cmp.Or(context.Cause(ctx), err)}
		}
		tx, err := n.view(f)
		shouldWait := errors.Is(err, ErrNotYet) || (err == nil && !isOnce)
		if !shouldWait {
			return err
		}
		if err := n.awaitNextRun(ctx, tx.Checks(), err); err != nil {
			return readError{err}
		}
	}
}

// NotBefore is like ErrNotYet but also reruns the transaction's function at Time.
type NotBefore struct{ Time time.Time }

func (e NotBefore) Error() string {
	return ErrNotYet.Error() + ", or until " + e.Time.Format(time.RFC3339)
}

// Unwrap returns ErrNotYet.
func (NotBefore) Unwrap() error { return ErrNotYet }

// awaitNextRun is like awaitChangeInService, for a function that has returned result. If that is a
// NotBefore, the wait also ends at its time.
func (n *Node) awaitNextRun(ctx context.Context, checks []kv.Check, result error) error {
	alarm, hasAlarm := errors.AsType[NotBefore](result)
	if !hasAlarm {
		return n.awaitChangeInService(ctx, checks)
	}
	untilAlarm, cancel := context.WithDeadlineCause(ctx, alarm.Time, ErrNotYet)
	defer cancel()
	err := n.awaitChangeInService(untilAlarm, checks)
	if errors.Is(err, ErrNotYet) {
		return context.Cause(ctx)
	}
	return err
}

// awaitChangeInService is like AwaitChange but fails once the node is out of service, because its state
// may then never change again.
func (n *Node) awaitChangeInService(ctx context.Context, checks []kv.Check) error {
	for {
		roleChanged := n.Group.Changed(n.Group.Report().Epoch)
		if err := n.Group.Check(consensus.InService); err != nil {
			return err
		}
		if err := n.AwaitChange(ctx, checks, roleChanged); !errors.Is(err, consensus.ErrInterrupted) {
			return err
		}
	}
}

// AwaitChange blocks until one of the checks no longer holds on this node. The error is the cause
// of ctx, ErrClosed, or ErrInterrupted if interrupt is closed.
func (n *Node) AwaitChange(ctx context.Context, checks []kv.Check, interrupt <-chan struct{}) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(n.Context(), func() { cancel(consensus.ErrClosed) })
	defer stop()
	return n.state.AwaitChange(ctx, checks, interrupt)
}
