package storage

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// DiskWatch reports a write as stuck once it takes longer than the timeout, and measures the recent
// writes.
func TestDiskWatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ended []string // stuck writes that have ended
		w := NewDiskWatch(time.Second, func(took time.Duration, what string) { ended = append(ended, what+" "+took.String()) })
		write := func(took time.Duration, isStuck bool) {
			t.Helper()
			_ = w.Do("slow", func() error {
				time.Sleep(took)
				if err := w.Check(); errors.Is(err, ErrDiskStuck) != isStuck {
					t.Errorf("after %v, Check returned %v, want ErrDiskStuck: %v", took, err, isStuck)
				}
				if got := w.StuckFor(); isStuck && got != took {
					t.Errorf("StuckFor = %v, want %v", got, took)
				}
				return nil
			})
		}
		write(1500*time.Millisecond, true)
		if err := w.Check(); err != nil || w.Stalls() != 1 || !slices.Equal(ended, []string{"slow 1.5s"}) {
			t.Errorf("after the stuck write, Check returned %v, Stalls %d, and unstuck got %q; want nil, 1 and \"slow 1.5s\"", err, w.Stalls(), ended)
		}
		write(3*time.Second-1, false) // the limit is twice the last write
		for range 3 {                 // and each fast write halves it
			write(0, false)
		}
		write(time.Second, true)
		write(time.Minute, true)
		write(maxLimit*time.Second, true)
		_ = w.NoteFasterMajority()
		write(time.Second-1, false)
		for range 2 * recentCount { // replaces the earlier writes
			_ = w.Do("quick", func() error { time.Sleep(time.Millisecond); return nil })
		}
		_ = w.Do("quick", func() error { time.Sleep(time.Second / 2); return nil })
		if median, longest := w.Recent(); median != time.Millisecond || longest != time.Second/2 {
			t.Errorf("got a median of %v and a maximum of %v, want 1ms and 500ms", median, longest)
		}
		if slowest := w.SlowestInTerm(); slowest != time.Minute {
			t.Errorf("the slowest write took %v, want 1m0s", slowest)
		}
		w.BeginTerm()
		_ = w.Do("quick", func() error { time.Sleep(time.Millisecond); return nil })
		if slowest := w.SlowestInTerm(); slowest != time.Millisecond {
			t.Errorf("the slowest write of the new term took %v, want 1ms", slowest)
		}
		time.Sleep(recentAge)
		if median, longest := w.Recent(); median+longest != 0 {
			t.Errorf("long after the last write, got a median of %v and a maximum of %v, want 0", median, longest)
		}
	})
}
