package election

import (
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// TimerDelay returns the worst timer delay in the past minute, which shows how long this process
// was suspended or starved of CPU. It helps operators tell whether an election was caused by the
// leader or by this machine.
func (e *Elections) TimerDelay() time.Duration { return e.delays.longestRecent(clock.Now()) }

// A delayMeter measures how late watchSilence's ticker fires.
type delayMeter struct {
	interval time.Duration // expected time between ticks

	mu        sync.Mutex
	lastTick  time.Time
	longest   time.Duration // retained for a minute; shorter delays in the meantime are discarded
	longestAt time.Time
}

// tick records a tick and returns how late it was.
func (m *delayMeter) tick(now time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()

	delay := m.overdue(now)
	if delay >= m.longest || now.Sub(m.longestAt) > time.Minute {
		m.longest = delay
		m.longestAt = now
	}
	m.lastTick = now
	return delay
}

// longestRecent returns the longest delay in the past minute, taking into account a tick that is
// currently overdue.
func (m *delayMeter) longestRecent(now time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.longestAt) > time.Minute {
		return m.overdue(now)
	}
	return max(m.longest, m.overdue(now))
}

// overdue returns how late the next tick is. m.mu must be held.
func (m *delayMeter) overdue(now time.Time) time.Duration {
	if m.lastTick.IsZero() {
		return 0
	}
	return max(0, now.Sub(m.lastTick)-m.interval)
}
