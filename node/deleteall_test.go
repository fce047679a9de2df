package node_test

import (
	"errors"
	"testing"

	"github.com/dengine/dengine/node"
)

func TestDeletingEveryKeyMustBeSpelledOut(t *testing.T) {
	t.Parallel()
	n, _ := startNode(t, node.Config{}, nil)
	update := func(f func(*node.Tx)) error {
		return n.Update(t.Context(), func(tx *node.Tx) error {
			f(tx)
			return nil
		})
	}
	exists := func() (found bool) {
		if err := update(func(tx *node.Tx) { _, found = tx.Get("a") }); err != nil {
			t.Fatal(err)
		}
		return found
	}
	if err := update(func(tx *node.Tx) { tx.Put("a", "1") }); err != nil {
		t.Fatal(err)
	}

	if err := update(func(tx *node.Tx) { tx.DeletePrefix("") }); !errors.Is(err, node.ErrInvalid) {
		t.Errorf("Update with an empty prefix = %v, want ErrInvalid", err)
	}
	if !exists() {
		t.Error("an empty prefix deleted the key")
	}

	if err := update((*node.Tx).DeleteAll); err != nil {
		t.Errorf("Update with DeleteAll: %v", err)
	}
	if exists() {
		t.Error("DeleteAll left the key")
	}
}
