package election

import (
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// TimerDelay returns the longest delay of this process's timers in the last minute. The process was
// stopped or not scheduled for that long. It shows operators whether an
// election was the fault of the leader or of this machine.
func (e *Elections) TimerDelay() time.Duration { return e.delays.longestRecent(clock.Now()) }

// delayMeter measures how late the ticks of watchSilence arrive.
type delayMeter struct {
	interval time.Duration // between two ticks that are on time

	mu        sync.Mutex
	lastTick  time.Time
	longest   time.Duration // kept for a minute; shorter delays in that minute are lost
	longestAt time.Time
}

// tick records a tick, and returns how late it is.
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

// longestRecent returns the longest delay in the last minute, including that of the next tick.
func (m *delayMeter) longestRecent(now time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.longestAt) > time.Minute {
		return m.overdue(now)
	}
	return max(m.longest, m.overdue(now))
}

// overdue returns how late the next tick is. The caller holds the lock.
func (m *delayMeter) overdue(now time.Time) time.Duration {
	if m.lastTick.IsZero() {
		return 0
	}
	return max(0, now.Sub(m.lastTick)-m.interval)
}
