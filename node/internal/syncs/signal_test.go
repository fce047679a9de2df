package syncs

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestAwaitWakesOnAnySignal(t *testing.T) {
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

		start := time.Now()
		if !AwaitTimeout(t.Context(), time.Minute, func() bool { return changes.Load() == 2 }, &first, &second) {
			t.Error("wait timed out even though the condition became true")
		}
		if elapsed := time.Since(start); elapsed != 2*time.Second {
			t.Errorf("waiting for the condition took %v, want 2s", elapsed)
		}

		if AwaitTimeout(t.Context(), time.Minute, func() bool { return false }, &first) {
			t.Error("wait succeeded even though the condition was never true")
		}
		if n := first.count.Load() + second.count.Load(); n != 0 {
			t.Errorf("remaining waiters = %d, want 0", n)
		}
	})
}

// A notification that arrives between checking the condition and blocking must still wake the
// waiter.
func TestAwaitDoesNotLoseWakeups(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var s Signal
		checks := 0
		cond := func() bool {
			checks++
			if checks == 1 {
				s.Notify()
			}
			return checks > 1
		}

		if !AwaitTimeout(t.Context(), time.Second, cond, &s) {
			t.Error("wait timed out: the notification sent during the first check was lost")
		}
	})
}
