package batch_test

import (
	"slices"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/batch"
	"github.com/dengine/dengine/node/internal/kv"
)

// BenchmarkFullEntry in package kv shows how long entries of this size take to apply.
func TestEntryChangesLimitedNumberOfKeys(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name        string
		changes     []kv.Change
		maxCommands int
	}{
		{"short keys", slices.Repeat([]kv.Change{{Kind: kv.ChangeDelete, Key: []byte("abc")}}, 100), 220},
		{"prefixes", []kv.Change{{Kind: kv.ChangeDeletePrefix}}, 3},
	} {
		var entry batch.Commands
		for range batch.MaxEntryCommands {
			entry.Add(&kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Changes: tt.changes}}, 512<<10)
		}
		if entry.Len() > tt.maxCommands {
			t.Errorf("%s: an entry holds %d transactions, want at most %d", tt.name, entry.Len(), tt.maxCommands)
		}
	}
}
