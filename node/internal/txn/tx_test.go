package txn_test

import (
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

func TestCallsAfterFinishAreNotRecorded(t *testing.T) {
	t.Parallel()
	tx := txn.New(kv.Items{}, "cluster", 100)
	tx.Change(kv.Change{Kind: kv.ChangePut, Key: []byte("early")})
	tx.Finish().DiscardWrites()

	tx.Change(kv.Change{Kind: kv.ChangePut, Key: []byte("late")})
	tx.OnCommit(func() {})
	if _, found := tx.Get("late"); !found {
		t.Error("the transaction does not see its own late write")
	}

	if got := len(tx.Finish().Changes); got != 0 {
		t.Errorf("got %d changes, want none", got)
	}
	if got := len(tx.Finish().CommitHooks); got != 0 {
		t.Errorf("got %d commit hooks, want none", got)
	}
	if got := len(tx.Checks()); got != 0 {
		t.Errorf("got %d checks, want none", got)
	}
}
