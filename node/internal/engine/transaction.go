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
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/dengine/dengine/node/internal/validate"
)

// retryDelay is how long awaitLinearizable sleeps between attempts.
const retryDelay = 10 * time.Millisecond

// Update runs f and commits its writes as a single linearizable operation. If id is set, request
// must identify the client's request, and retries return the stored result without calling f. Any
// error either comes from f or wraps ErrNotApplied or ErrOutcomeUnknown.
//
// The transaction is optimistic. f runs locally without locks, and its writes are logged together
// with a check for each read. If another write has changed anything that f read, the state machine
// reports a conflict and f is run again.
func (n *Node) Update(ctx context.Context, id DedupID, request []byte, f func(*txn.Tx) error) (result Result, _ error) {
	if err := cmp.Or(validate.Context(ctx), id.validate()); err != nil {
		return Result{}, consensus.NotApplied(err)
	}
	if id.Sequence != 0 { // writes with a sequence number are not forwarded; see Do
		if err := n.Group.Check(consensus.Leading); err != nil {
			return Result{}, consensus.NotApplied(err)
		}
	}

	u := update{node: n, f: f, lock: n.Group.NewKeyLock()}
	u.command = kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Optimistic: true}}
	id.addTo(&u.command, request)
	faultDropDedupID(&u.command)

	var conflicts Conflicts
	defer func() { result.Conflicts = conflicts }()
	var deadline time.Time // when to stop retrying; set on the first conflict
	for {
		start := time.Now()
		res, err := u.attempt(ctx)
		switch {
		case err == errDeposed:
			continue
		case errors.Is(err, ErrNotYet):
			deadline = time.Time{}
			if err := u.awaitRerun(ctx, err); err != nil {
				return Result{}, consensus.NotApplied(err)
			}
			continue
		case err != nil:
			return Result{}, err
		case res.Status != kv.StatusConflict:
			return n.convertResult(&res)
		}

		// Queue for the contended key at the leader, so that the same transactions don't conflict
		// again.
		conflicts.Count++
		conflicts.lastKey = u.lock.RecordConflict(u.command.Txn, &res, time.Since(start))
		deadline = cmp.Or(deadline, time.Now().Add(n.cfg.WriteTimeout))
		remaining := time.Until(deadline)
		if remaining <= 0 {
			return Result{}, consensus.NotApplied(fmt.Errorf("%w for %v", ErrContended, n.cfg.WriteTimeout))
		}
		u.lock.Acquire(ctx, remaining)
	}
}

// Conflicts describes the attempts that an Update discarded because of concurrent writes. The key
// is left out of errors, because an application might show them to its users.
type Conflicts struct {
	Count   int
	lastKey string
}

// Prefix returns the most recent conflicting key up to its last slash, for logging. The rest of the
// key could be a secret, so it returns "" if there is no slash.
func (c Conflicts) Prefix() string {
	prefix := c.lastKey[:strings.LastIndexByte(c.lastKey, '/')+1]
	return prefix[:min(len(prefix), 100)]
}

// An update holds the state of a call to Update across attempts.
type update struct {
	node    *Node
	f       func(*txn.Tx) error
	command kv.Command
	lock    consensus.KeyLock // held only after a conflict

	// unconfirmedTerm is the term in which this node must still be the leader for the attempt's
	// reads to be linearizable. It is zero if no confirmation is needed.
	unconfirmedTerm uint64
}

// awaitRerun waits until the function, which returned runErr, should run again.
func (u *update) awaitRerun(ctx context.Context, runErr error) error {
	n := u.node
	return n.whileInTouch(ctx, func(ctx context.Context) error {
		if err := n.awaitNextRun(ctx, u.command.Txn.Checks, runErr); err != nil || waitingClient(ctx) == nil {
			return err
		}
		return n.awaitLinearizable(ctx) // the attempt would wait longer, and a commit must not be interrupted
	})
}

// errDeposed means that an attempt may have read stale data and must be retried.
var errDeposed = errors.New("the leader changed during the transaction")

// attempt runs the transaction's function once and commits its writes.
//
// To save a round trip, the leader does not confirm its leadership first, since the commit
// validates every read anyway. Any path that returns a result without committing must call
// confirmState.
func (u *update) attempt(ctx context.Context) (kv.Result, error) {
	n := u.node
	defer u.lock.Release()

	u.unconfirmedTerm = n.Group.AwaitOwnCommits(ctx)
	if u.unconfirmedTerm == 0 {
		if err := n.awaitLinearizable(ctx); err != nil {
			return kv.Result{}, consensus.NotApplied(err)
		}
	}

	// Capture the state before looking for a stored result. Otherwise, a retry of the same request
	// could commit in between, and f would see its effects.
	state := n.state.Items()
	if err := n.checkTokens(); err != nil {
		return kv.Result{}, consensus.NotApplied(err)
	}
	if u.hasDedupID() {
		if res, found := n.state.StoredResult(&u.command.ID, u.command.Txn.Checksum); found {
			return res, u.confirmState(ctx) // the key could have expired and been reused since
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

// confirmState verifies that the attempt's reads were linearizable. Only the first call in an
// attempt contacts a majority, so the caller must propagate any error.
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

// run calls the transaction's function on state, fills in u.command and reports whether it needs to
// be committed.
func (u *update) run(ctx context.Context, state kv.Items) (needsCommit bool, err error) {
	n := u.node
	returned := false
	defer func() {
		if returned {
			return
		}
		if err = u.confirmState(ctx); err != nil {
			_ = recover() // the panic may have been caused by stale data
		}
	}()

	if n.cfg.RepeatUpdates {
		_ = u.f(txn.New(state, n.Group.Cluster(), n.cfg.MaxValueBytes))
	}
	tx := txn.New(state, n.Group.Cluster(), n.cfg.MaxValueBytes)
	err = u.f(tx)
	returned = true
	if err != nil && !errors.Is(err, ErrNotYet) {
		return false, err
	}

	record := tx.Finish()
	t := u.command.Txn
	t.Checks = tx.Checks()
	t.Changes = record.Changes
	t.Response = tx.Response
	if txErr := cmp.Or(record.Err, context.Cause(ctx)); txErr != nil {
		return false, consensus.NotApplied(txErr)
	}

	// A transaction with a deduplication ID is logged even if it has no writes. Otherwise, a retry
	// could respond with "insufficient funds" while the original request is still in flight and
	// goes on to commit.
	isRead := len(t.Changes) == 0 && !u.hasDedupID()
	if err != nil || isRead {
		return false, err
	}

	if err := txn.Check(t, n.cfg.MaxValueBytes); err != nil {
		return false, consensus.NotApplied(err)
	}
	if record.WasBehind { // the commit's checks would not catch this
		err = u.confirmState(ctx)
	}
	return err == nil, err
}

// awaitLinearizable waits until this node has applied every write acknowledged before the call. If
// there is no leader, it keeps retrying for Config.WriteTimeout, which is longer than an ordinary
// read would wait.
func (n *Node) awaitLinearizable(ctx context.Context) error {
	start := time.Now()
	for {
		err := n.awaitState(ctx, ReadOptions{Level: Linearizable})
		if err != nil && n.Context().Err() != nil {
			return consensus.ErrClosed
		}

		canRetry := isTransient(err) && time.Since(start) <= n.cfg.WriteTimeout
		if !canRetry || !clock.Sleep(ctx, retryDelay) {
			return err
		}
	}
}

// isTransient reports whether a failed read might succeed once there is a new leader.
func isTransient(err error) bool {
	return errors.Is(err, consensus.ErrNoLeader) || errors.Is(err, consensus.ErrLeaderUnreachable) ||
		errors.Is(err, consensus.ErrBehind) || errors.Is(err, consensus.ErrStarting)
}

// View runs f on a state that is recent enough for opts and returns the Tx, which records what f
// read. Any error either comes from f or wraps ErrNotApplied.
func (n *Node) View(ctx context.Context, opts ReadOptions, f func(*txn.Tx) error) (*txn.Tx, error) {
	if err := n.awaitState(ctx, opts); err != nil {
		return nil, consensus.NotApplied(err)
	}
	return n.view(f)
}

// readError is the error of a read-only transaction. Like the error of any transaction that wrote
// nothing, it matches consensus.ErrNotApplied, but its message does not mention a write.
type readError struct{ error }

func (e readError) Unwrap() []error { return []error{consensus.ErrNotApplied, e.error} }

// ViewLocal runs f on this node's current state. The node must have caught up and still be in
// service. Unlike View, it ignores Config.WeakerReads and keeps working after Close.
func (n *Node) ViewLocal(f func(*txn.Tx) error) error {
	caughtUpErr := n.Group.Check(consensus.CaughtUp)
	if err := cmp.Or(n.checkTokens(), caughtUpErr); err != nil {
		return readError{err}
	}
	_, err := n.view(f)
	return err
}

// view runs f in a read-only transaction on the current state.
func (n *Node) view(f func(*txn.Tx) error) (*txn.Tx, error) {
	tx := txn.NewReadOnly(n.state.Items(), n.Group.Cluster())
	err := f(tx)
	succeeded := err == nil || errors.Is(err, ErrNotYet)
	if txErr := tx.Finish().Err; succeeded && txErr != nil {
		err = readError{txErr}
	}
	return tx, err
}
