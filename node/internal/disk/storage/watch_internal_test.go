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
		for what, write := range map[string]func(){
			"quick": func() {
				time.Sleep(time.Second - 1)
				if err := w.Check(); err != nil {
					t.Errorf("Check before the timeout: got %v, want nil", err)
				}
			},
			"slow": func() {
				time.Sleep(1500 * time.Millisecond)
				if err := w.Check(); !errors.Is(err, ErrDiskStuck) || w.StuckFor() != 1500*time.Millisecond {
					t.Errorf("after the timeout, Check returned %v and StuckFor %v, want ErrDiskStuck and 1.5s", err, w.StuckFor())
				}
			},
		} {
			if err := w.Do(what, func() error { write(); return nil }); err != nil {
				t.Error(err)
			}
		}
		if err := w.Check(); err != nil || w.Stalls() != 1 || !slices.Equal(ended, []string{"slow 1.5s"}) {
			t.Errorf("after the stuck write, Check returned %v, Stalls %d, and unstuck got %q; want nil, 1 and \"slow 1.5s\"", err, w.Stalls(), ended)
		}
		for range 2 * recentCount { // replaces the earlier writes
			_ = w.Do("quick", func() error { time.Sleep(time.Millisecond); return nil })
		}
		_ = w.Do("quick", func() error { time.Sleep(time.Second / 2); return nil })
		if median, longest := w.Recent(); median != time.Millisecond || longest != time.Second/2 {
			t.Errorf("got a median of %v and a maximum of %v, want 1ms and 500ms", median, longest)
		}
		if slowest := w.SlowestInTerm(); slowest != 1500*time.Millisecond {
			t.Errorf("the slowest write took %v, want 1.5s", slowest)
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
