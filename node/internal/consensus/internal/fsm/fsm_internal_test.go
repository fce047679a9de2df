package fsm

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

func TestUnreadableEntryStopsTheState(t *testing.T) {
	t.Parallel()
	var cause error
	f := New(func(err error) { cause = err })
	put := func(key string) []byte {
		c := kv.Command{Op: kv.OpPut, Key: []byte(key), Value: []byte("v")}
		return kv.AppendCommand(kv.AppendEntry(nil, 1, 0, 0, 1), &c)
	}

	out := f.ApplyBatch([]*raft.Log{
		{Index: 1, Term: 1, Data: put("a")}, {Index: 2, Term: 1, Data: []byte{99}}, {Index: 3, Term: 1, Data: put("b")},
	})
	out = append(out, f.Apply(&raft.Log{Index: 4, Term: 1, Data: put("c")}))

	if cause == nil || out[0].(Applied).Err != nil {
		t.Errorf("the node ends with %v, and the first entry has %+v; want an unreadable entry after a good one", cause, out[0])
	}
	for _, o := range out[1:] {
		if o.(Applied).Err == nil {
			t.Errorf("applied after the hole: %+v, want an error", o)
		}
	}
	if _, err := f.Snapshot(); err == nil || f.Len() != 1 || f.Index.Load() != 1 {
		t.Errorf("Snapshot after the hole: got error %v and %d keys at index %d, want an error and 1 key at index 1", err, f.Len(), f.Index.Load())
	}
}

// Await must not miss an index that is applied just as it starts waiting.
func TestAwait(t *testing.T) {
	t.Parallel()
	f := New(func(err error) { t.Error(err) })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	const last = 20000
	returned := make(chan error)
	go func() {
		for index := uint64(1); index <= last; index++ {
			returned <- f.Await(ctx, index)
		}
	}()
	for index := uint64(1); index <= last; index++ {
		f.Apply(&raft.Log{Index: index, Term: 1, Type: raft.LogConfiguration})
		if err := <-returned; err != nil {
			t.Fatalf("Await(%d) returned %v, want nil", index, err)
		}
	}

	cancel()
	if err := f.Await(ctx, last+1); !errors.Is(err, context.Canceled) {
		t.Errorf("Await with a cancelled context = %v, want %v", err, context.Canceled)
	}
}
