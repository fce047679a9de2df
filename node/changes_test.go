package node_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

func TestWatcherReceivesOnlyChangedKeys(t *testing.T) {
	t.Parallel()
	n, _ := startNode(t, node.Config{}, func(*node.Node) {})
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()

	steps := []struct {
		want string
		then func(*node.Tx)
	}{
		{"[]", func(tx *node.Tx) { tx.Put("p/b", "1"); tx.Put("p/a", ""); tx.Put("q", "1") }},
		{"[{p/a  false} {p/b 1 false}]", func(tx *node.Tx) { tx.Delete("p/a") }},
		{"[{p/a  true}]", func(tx *node.Tx) { tx.Add("p/b", 1) }},
		{"[{p/b 2 false}]", nil},
	}

	errDone := errors.New("all steps are done")
	since := ""
	err := n.Watch(ctx, func(tx *node.Tx) error {
		changes, next, err := tx.Changes("p/", since)
		step := steps[0]
		if err != nil {
			return fmt.Errorf("read changes since %q: %w", since, err)
		}
		if got := fmt.Sprint(changes); got != step.want {
			return fmt.Errorf("changes = %s, want %s", got, step.want)
		}
		if step.then == nil {
			return errDone
		}

		since = next
		steps = steps[1:]
		return n.Update(ctx, func(tx *node.Tx) error {
			step.then(tx)
			ownChanges, _, err := tx.Changes("p/", since)
			if len(ownChanges) > 0 {
				return fmt.Errorf("changes = %v, want none of the transaction's own writes", ownChanges)
			}
			return err
		})
	})
	if !errors.Is(err, errDone) {
		t.Fatalf("Watch = %v, want it to complete all steps", err)
	}

	err = n.View(ctx, func(tx *node.Tx) error {
		_, _, err := tx.Changes("q", since)
		return err
	})
	if !errors.Is(err, node.ErrTooOld) {
		t.Errorf("tx.Changes with a cursor from a different key prefix returned %v, want ErrTooOld", err)
	}
}
