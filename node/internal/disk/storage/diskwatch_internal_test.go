package storage

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

// DiskWatch should report a write as stuck once it exceeds the adaptive limit, and keep statistics
// on recent writes.
func TestStuckDiskWritesAreDetected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var recovered []string // calls to onRecovered
		w := NewDiskWatch(time.Second, func(took time.Duration, op string) { recovered = append(recovered, op+" "+took.String()) })
		write := func(took time.Duration, wantStuck bool) {
			t.Helper()
			_ = w.Do("slow", func() error {
				time.Sleep(took)
				if err := w.Check(); errors.Is(err, ErrDiskStalled) != wantStuck {
					t.Errorf("after a disk write had run for %v, Check() = %v (should be ErrDiskStalled: %v)", took, err, wantStuck)
				}
				if got := w.StalledFor(); wantStuck && got != took {
					t.Errorf("reported duration of the stuck disk write = %v, want %v", got, took)
				}
				return nil
			})
		}

		write(1500*time.Millisecond, true)
		if err := w.Check(); err != nil {
			t.Errorf("Check after the stuck write finished = %v, want nil", err)
		}
		if got := w.Stalls(); got != 1 {
			t.Errorf("stall count after one stuck disk write = %d, want 1", got)
		}
		if diff := cmp.Diff([]string{"slow 1.5s"}, recovered); diff != "" {
			t.Errorf("onRecovered calls mismatch (-want +got):\n%s", diff)
		}

		// The limit is now twice the last write's duration, and each fast write halves it.
		write(3*time.Second-1, false)
		for range 3 {
			write(0, false)
		}
		write(time.Second, true)
		write(time.Minute, true)
		write(maxLimitFactor*time.Second, true)
		_ = w.ReportFasterMajority()
		write(time.Second-1, false)

		// Push the slow writes out of the ring buffer.
		for range 2 * recentCount {
			_ = w.Do("quick", func() error { time.Sleep(time.Millisecond); return nil })
		}
		_ = w.Do("quick", func() error { time.Sleep(time.Second / 2); return nil })
		if median, longest := w.Recent(); median != time.Millisecond || longest != time.Second/2 {
			t.Errorf("median and maximum latency of recent writes = %v, %v; want 1ms, 500ms", median, longest)
		}

		if slowest := w.SlowestInTerm(); slowest != time.Minute {
			t.Errorf("slowest disk write in the term = %v, want 1m0s", slowest)
		}
		w.BeginTerm()
		_ = w.Do("quick", func() error { time.Sleep(time.Millisecond); return nil })
		if slowest := w.SlowestInTerm(); slowest != time.Millisecond {
			t.Errorf("slowest disk write after a new term started = %v, want 1ms", slowest)
		}

		time.Sleep(recentAge)
		if median, longest := w.Recent(); median+longest != 0 {
			t.Errorf("median and maximum latency with no recent writes = %v, %v; want 0, 0", median, longest)
		}
	})
}
