package syncs

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestAwait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var first, second Signal
		var changes atomic.Int32
		go func() {
			for _, s := range []*Signal{&first, &second} {
				time.Sleep(time.Second)
				changes.Add(1)
				s.Notify()
			}
		}()
		began := time.Now()
		isDone := AwaitFor(t.Context(), time.Minute, func() bool { return changes.Load() == 2 }, &first, &second)
		if took := time.Since(began); !isDone || took != 2*time.Second {
			t.Errorf("AwaitFor = %v after %v, want true after 2s", isDone, took)
		}
		if AwaitFor(t.Context(), time.Minute, func() bool { return false }, &first) {
			t.Error("AwaitFor = true for a condition that never holds")
		}
		if left := first.count.Load() + second.count.Load(); left != 0 {
			t.Errorf("%d waiters are left, want none", left)
		}
	})
}

// A change between the check of the condition and the wait must end the wait.
func TestAwaitMissesNoChange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var s Signal
		checks := 0
		isDone := func() bool {
			checks++
			if checks == 1 {
				s.Notify()
			}
			return checks > 1
		}
		if !AwaitFor(t.Context(), time.Second, isDone, &s) {
			t.Error("the change was missed")
		}
	})
}
