package client_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node"
)

// errOtherCall is the cause with which an errgroup might cancel a context.
var errOtherCall = errors.Join(
	&client.Error{Code: "precondition_failed"}, client.ErrNotFound, client.ErrLockHeld, client.ErrLockLost)

func wantOwnError(t *testing.T, call string, err error) {
	t.Helper()
	if !errors.Is(err, context.Canceled) {
		t.Errorf("%s = %v, want context.Canceled", call, err)
	}
	if errors.Is(err, errOtherCall) {
		t.Errorf("%s = %v, want an error that does not wrap the context's cause", call, err)
	}
}

func firstErr[T any](seq func(yield func(T, error) bool)) error {
	for _, err := range seq {
		return err
	}
	return nil
}

func TestErrorsDoNotWrapCauseOfCancellation(t *testing.T) {
	type ctx = context.Context
	for name, call := range map[string]func(ctx, *client.Client) error{
		"Get":      func(ctx ctx, db *client.Client) error { return onlyErr(db.Get(ctx, "a")) },
		"GetMany":  func(ctx ctx, db *client.Client) error { return onlyErr(db.GetMany(ctx, "a", "b")) },
		"List":     func(ctx ctx, db *client.Client) error { return firstErr(db.List(ctx, "a")) },
		"Put":      func(ctx ctx, db *client.Client) error { return onlyErr(db.Put(ctx, "a", "1", 0)) },
		"Add":      func(ctx ctx, db *client.Client) error { return onlyErr(db.Add(ctx, "a", 1)) },
		"Wait":     func(ctx ctx, db *client.Client) error { return onlyErr(db.Wait(ctx, "a", 1)) },
		"Watch":    func(ctx ctx, db *client.Client) error { return firstErr(db.Watch(ctx, "a")) },
		"Changes":  func(ctx ctx, db *client.Client) error { return firstErr(db.Changes(ctx, "a")) },
		"Lock":     func(ctx ctx, db *client.Client) error { return onlyErr(db.Lock(ctx, "a", time.Minute)) },
		"TryLock":  func(ctx ctx, db *client.Client) error { return onlyErr(db.TryLock(ctx, "a", time.Minute)) },
		"Register": func(ctx ctx, db *client.Client) error { return onlyErr(db.Register(ctx, "a", "", time.Minute)) },
	} {
		inVirtualTime(t, func(t *testing.T) {
			ctx, cancel := context.WithCancelCause(t.Context())
			defer cancel(nil)
			db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
				cancel(errOtherCall)
				return nil, context.Cause(r.Context()) // as net/http does
			})

			wantOwnError(t, name, call(ctx, db))
		})
	}
}

func TestBatchedCallDoesNotWrapCauseOfCancellation(t *testing.T) {
	t.Parallel()
	db, arrived, _ := newBatchFixture(t, node.Config{}).gatedClient()
	ctx, cancel := context.WithCancelCause(t.Context())
	results := sendBatch(t, db, func(db *client.Client) string {
		sum, err := db.Add(ctx, "ok/a", 1)
		wantOwnError(t, "Add", err)
		return summarize(sum, err)
	})

	<-arrived
	cancel(errOtherCall)

	wantResults(t, results, "unknown")
}
