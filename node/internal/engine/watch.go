package engine

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
	"github.com/dengine/dengine/node/internal/validate"
)

// Watch runs f on a linearizable state, and reruns it whenever anything it read changes. It stops
// when f returns an error other than ErrNotYet.
//
// If once is true, Watch also stops when f returns nil or there has been no leader for
// Config.WriteTimeout. Otherwise, it waits for a leader indefinitely. See also ForClient.
func (n *Node) Watch(ctx context.Context, once bool, f func(*txn.Tx) error) error {
	if err := validate.Context(ctx); err != nil {
		return readError{err}
	}

	confirm := n.awaitLeader
	if once {
		confirm = n.awaitLinearizable
	}

	// A View outlasts a long election, unless it is the next step of a client's stream.
	var err error
	if once && !hasClientWaited(ctx) {
		err = confirm(ctx)
	} else {
		err = n.whileInTouch(ctx, confirm)
	}

	for err == nil {
		tx, runErr := n.view(f)
		shouldWait := errors.Is(runErr, ErrNotYet) || (runErr == nil && !once)
		if !shouldWait {
			return runErr
		}

		err = n.whileInTouch(ctx, func(ctx context.Context) error {
			if err := n.awaitNextRun(ctx, tx.Checks(), runErr); err != nil {
				return err
			}
			return confirm(ctx)
		})
	}
	return readError{cmp.Or(context.Cause(ctx), err)}
}

// awaitLeader is like awaitLinearizable but waits for a leader indefinitely.
func (n *Node) awaitLeader(ctx context.Context) error {
	for {
		if err := n.awaitLinearizable(ctx); !isTransient(err) || ctx.Err() != nil {
			return err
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

// awaitNextRun is like awaitChangeInService, but if the function's result was a NotBefore, it waits
// no later than the specified time.
func (n *Node) awaitNextRun(ctx context.Context, checks []kv.Check, runErr error) error {
	notBefore, ok := errors.AsType[NotBefore](runErr)
	if !ok {
		return n.awaitChangeInService(ctx, checks)
	}

	waitCtx, cancel := context.WithDeadlineCause(ctx, notBefore.Time, ErrNotYet)
	defer cancel()
	err := n.awaitChangeInService(waitCtx, checks)
	if errors.Is(err, ErrNotYet) {
		return context.Cause(ctx)
	}
	return err
}

// CheckInService returns an error if a client that is following changes must stop; see
// consensus.InService and ForOwner.
func (n *Node) CheckInService() error {
	return cmp.Or(n.Group.Check(consensus.InService), n.checkTokens())
}

// awaitChangeInService is like AwaitChange but fails once the node is out of service, because its state
// may then never change again.
func (n *Node) awaitChangeInService(ctx context.Context, checks []kv.Check) error {
	for {
		roleChanged := n.Group.Changed(n.Group.Report().Epoch)
		if err := n.CheckInService(); err != nil {
			return err
		}
		if _, err := n.AwaitChange(ctx, checks, roleChanged); !errors.Is(err, consensus.ErrInterrupted) {
			return err
		}
	}
}

// AwaitChange blocks until one of the checks fails on this node. It returns early with
// context.Cause(ctx) if ctx is done, ErrClosed if the node stops, or ErrInterrupted if interrupt is
// closed. unchangedUntil is a log index at which the checks still passed, or zero if unknown.
func (n *Node) AwaitChange(ctx context.Context, checks []kv.Check, interrupt <-chan struct{}) (unchangedUntil uint64, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(n.Context(), func() { cancel(consensus.ErrClosed) })
	defer stop()
	return n.state.AwaitChange(ctx, checks, interrupt)
}
