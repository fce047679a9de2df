package pool

import "sync/atomic"

// maxDeclineStreak limits the reads that bypass a mux between two that try it, to 62.
const maxDeclineStreak = 6

// Declines makes reads bypass a mux while its node declines them all, as it does if every value is
// large. Each of those would otherwise be executed twice. Races only make it less exact.
type Declines struct {
	streak, toSkip atomic.Int32
}

// Record notes whether the node declined a request. One decline among others' responses changes nothing.
func (d *Declines) Record(declined bool) {
	streak := d.streak.Load()
	switch {
	case declined:
		streak = min(streak+1, maxDeclineStreak)
	case streak > 0:
		streak = 0
	default:
		return
	}
	d.streak.Store(streak)
	d.toSkip.Store(1<<streak - 2)
}

// Skip reports whether the next read should bypass the mux.
func (d *Declines) Skip() bool { return d.toSkip.Load() > 0 && d.toSkip.Add(-1) >= 0 }
