package node_test

import (
	"context"
	"errors"
	"testing"

	"github.com/dengine/dengine/node"
)

// In an errgroup, the cause of a cancellation is the error of another call.
func TestTransactionErrorsDoNotWrapCauseOfCancellation(t *testing.T) {
	t.Parallel()
	n, _ := startNode(t, node.Config{}, nil)

	for name, transact := range map[string]func(context.Context, func(*node.Tx) error) error{
		"Update": n.Update,
		"View":   n.View,
		"Watch":  n.Watch,
	} {
		ctx, cancel := context.WithCancelCause(t.Context())
		err := transact(ctx, func(tx *node.Tx) error {
			tx.Get("a")
			cancel(node.ErrOutcomeUnknown)
			return node.ErrNotYet
		})
		cancel(nil)

		if !errors.Is(err, context.Canceled) {
			t.Errorf("%s = %v, want context.Canceled", name, err)
		}
		if errors.Is(err, node.ErrOutcomeUnknown) {
			t.Errorf("%s = %v, want an error that does not wrap the context's cause", name, err)
		}
	}
}
