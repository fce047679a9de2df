package fsm

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

func TestUnreadableEntryHaltsStateMachine(t *testing.T) {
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

	if cause == nil {
		t.Error("the state machine did not report a fatal error for an unreadable log entry")
	}
	if err := out[0].(ApplyResult).Err; err != nil {
		t.Errorf("applying the valid entry that precedes the unreadable one: %v", err)
	}
	for i, o := range out[1:] {
		if o.(ApplyResult).Err == nil {
			t.Errorf("entry %d was applied, want an error because entry 2 is unreadable", i+2)
		}
	}

	if _, err := f.Snapshot(); err == nil {
		t.Error("Snapshot succeeded after an unreadable entry, want an error")
	}
	if got := f.Len(); got != 1 {
		t.Errorf("the halted state machine has %d keys, want 1", got)
	}
	if got := f.Index.Load(); got != 1 {
		t.Errorf("applied index of the halted state machine = %d, want 1", got)
	}
}

// Await must not miss an index that is applied just as it starts waiting.
func TestWaitingForAppliedIndexNeverMissesWakeup(t *testing.T) {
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
