package batch_test

import (
	"slices"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus"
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

// The keys that an entry writes with one TTL share a deadline, so a larger entry could have its transactions torn.
func TestEntryFitsInOneExpiryGroup(t *testing.T) {
	t.Parallel()
	changes := slices.Repeat([]kv.Change{{Key: []byte("k"), TTL: 1}}, 100)
	var entry batch.Commands
	for range batch.MaxEntryCommands {
		entry.Add(&kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Changes: changes}}, consensus.DefaultConfig().MaxEntryBytes)
	}

	if keys := entry.Len() * len(changes); keys > kv.MaxExpiryGroup {
		t.Errorf("an entry writes %d keys, want at most %d", keys, kv.MaxExpiryGroup)
	}
}
