package batch

import (
	"testing"
	"time"
)

// The clock restarts at the first entry of each term.
func TestLeaderMeasuresTimeFromFirstEntryOfEachTerm(t *testing.T) {
	t.Parallel()
	var c termClock
	base := time.Now()

	for i, s := range []struct {
		term  uint64
		after time.Duration
		want  time.Duration
	}{{3, 0, 0}, {3, 5, 5}, {3, 4, 5}, {4, 9, 0}, {4, 10, 1}, {4, 8, 1}, {3, 11, 0}, {4, 12, 3}} {
		if got := c.elapsed(s.term, base.Add(s.after)); got != s.want {
			t.Errorf("step %d: elapsed time in term %d = %v, want %v", i, s.term, got, s.want)
		}
	}
}

// When a frozen process resumes, either an entry or runClock can be the first to read the time.
func TestTimeInWhichLeaderIsFrozenDoesNotCount(t *testing.T) {
	t.Parallel()
	base := time.Now()
	resumed := base.Add(time.Minute)

	for name, first := range map[string]func(*termClock){
		"an entry": func(c *termClock) { c.elapsed(1, resumed) },
		"runClock": func(c *termClock) { c.advance(resumed, false) },
	} {
		var c termClock
		c.elapsed(1, base)
		first(&c)
		if got, want := c.elapsed(1, resumed.Add(time.Millisecond)), maxClockStep+time.Millisecond; got != want {
			t.Errorf("with %s first, elapsed time = %v, want %v", name, got, want)
		}
	}
}

// A leader that lacks tokens refuses its clients' writes, but keeps logging ticks.
func TestEntriesDoNotAdvanceClockWhileLeaderRefusesWrites(t *testing.T) {
	t.Parallel()
	var c termClock
	now := time.Now()
	c.elapsed(1, now)

	for range 10 {
		now = now.Add(clockInterval)
		c.advance(now, true)
		if got := c.elapsed(1, now.Add(clockInterval/2)); got != 0 {
			t.Fatalf("elapsed time = %v, want 0", got)
		}
	}

	c.advance(now.Add(clockInterval), false)
	if got := c.elapsed(1, now.Add(2*clockInterval)); got < clockInterval {
		t.Errorf("after writes have resumed, elapsed time = %v, want at least %v", got, clockInterval)
	}
}
