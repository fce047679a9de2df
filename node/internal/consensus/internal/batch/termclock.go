package batch

import (
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

const (
	// clockInterval is how often the termClock advances between entries.
	clockInterval = 100 * time.Millisecond
	// maxClockStep is the most that it advances at once. A longer gap means that the process was not running.
	maxClockStep = 250 * time.Millisecond
)

// termClock measures the monotonic time since the first entry of the current term, which drives the
// cluster clock. It leaves out any time in which the leader refused all writes or was not running, because
// nobody could have renewed a TTL then.
type termClock struct {
	mu      sync.Mutex
	term    uint64
	last    time.Time // the time up to which counted is accurate
	counted time.Duration
	paused  bool // the leader refuses writes, but may still log entries of its own
}

// elapsed returns the time that has counted in term until now.
func (t *termClock) elapsed(term uint64, now time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()

	if term > t.term {
		t.term, t.last, t.counted = term, now, 0
	}
	if term < t.term { // another caller has already seen a newer term
		return 0
	}
	t.advanceLocked(now)
	return t.counted
}

// advance counts the time since the last call or entry, unless paused is true. No time then counts until the
// next call.
func (t *termClock) advance(now time.Time, paused bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.paused = paused
	t.advanceLocked(now)
}

func (t *termClock) advanceLocked(now time.Time) {
	if !now.After(t.last) { // concurrent callers can arrive out of order
		return
	}
	if !t.paused {
		t.counted += min(now.Sub(t.last), maxClockStep)
	}
	t.last = now
}

// runClock advances the termClock until Stop is called. It has its own goroutine because time must keep
// counting while entries wait for the disk.
func (p *Proposer) runClock() {
	for clock.Sleep(p.stopCtx, clockInterval) {
		p.clock.advance(clock.Now(), p.cfg.RefusesWrites() || p.cfg.MustHoldWrites())
	}
}
