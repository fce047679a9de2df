package engine

import (
	"fmt"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

// The fingerprint must depend on every field of a write and on the boundaries between fields. We
// also check a golden value, because all versions must compute the same fingerprint.
func TestCommandsHaveDistinctAndStableFingerprints(t *testing.T) {
	t.Parallel()
	conditionalPut := func(kind kv.CondKind, revs ...uint64) kv.Command {
		return kv.Command{Op: kv.OpPut, Key: []byte("ab"), Value: []byte("c"), Cond: kv.Condition{Kind: kind, Revs: revs}}
	}

	seen := make(map[kv.Fingerprint]string)
	for name, c := range map[string]kv.Command{
		"put":      {Op: kv.OpPut, Key: []byte("ab"), Value: []byte("c")},
		"shifted":  {Op: kv.OpPut, Key: []byte("a"), Value: []byte("bc")},
		"value":    {Op: kv.OpPut, Key: []byte("ab"), Value: []byte("d")},
		"delete":   {Op: kv.OpDelete, Key: []byte("ab")},
		"empty":    {Op: kv.OpPut, Key: []byte("ab")},
		"absent":   conditionalPut(kv.CondAbsent),
		"match":    conditionalPut(kv.CondMatch, 1),
		"match 2":  conditionalPut(kv.CondMatch, 2),
		"no match": conditionalPut(kv.CondNoMatch, 1),
	} {
		f := fingerprint(&c)
		if other, ok := seen[f]; ok {
			t.Errorf("commands %q and %q have the same fingerprint", name, other)
		}
		seen[f] = name
	}

	golden := conditionalPut(kv.CondMatch, 1)
	if got := fmt.Sprintf("%x", fingerprint(&golden)); got != "f421d639fdfa497370b308c791fd52e2" {
		t.Errorf("command fingerprint changed: got %s, want f421d639fdfa497370b308c791fd52e2", got)
	}
}
