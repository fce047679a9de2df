package batch

import (
	"bytes"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

func TestEntryHoldsItsCommandsAfterProposalsAreReused(t *testing.T) {
	t.Parallel()
	for _, sizes := range [][]int{{10}, {10, 20}, {4 * maxPooledBytes}, {4 * maxPooledBytes, 10}} {
		header := kv.AppendEntry(nil, 1, 2, 3, len(sizes))
		want := bytes.Clone(header)
		var batch []*proposal
		for _, size := range sizes {
			cmd := &kv.Command{Op: kv.OpPut, Key: []byte("k"), Value: bytes.Repeat([]byte("v"), size)}
			want = kv.AppendCommand(want, cmd)
			pr := new(proposal)
			pr.Add(cmd, 0)
			batch = append(batch, pr)
		}

		got := joinEntry(header, batch)
		for _, pr := range batch {
			pr.Reset()
			pr.Add(&kv.Command{Op: kv.OpDelete, Key: []byte("another key")}, 0)
		}
		if !bytes.Equal(got, want) {
			t.Errorf("the entry for values of %v bytes differs from its header and commands", sizes)
		}
	}
}
