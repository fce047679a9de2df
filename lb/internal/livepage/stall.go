package livepage

import (
	"context"
	"time"
)

const (
	// pulseInterval is how often the balancer notes that it is running. Samples are too far apart for that,
	// because a whole failover fits between two of them.
	pulseInterval = 200 * time.Millisecond

	// maxPulseGap is the longest time between two pulses that does not count as a stall.
	maxPulseGap = 3 * pulseInterval
)

// A stallMeter notices when the balancer has not been running, for example because it was paused. Times are
// in Unix milliseconds.
type stallMeter struct {
	ranAt      int64 // the latest pulse, or zero before the first
	unreported int64 // total length of the stalls since the last call to mark

	resumedAt  int64 // when the latest stall ended
	outdatedAt int64 // the same for a stall that was longer than maxSilence
}

// pulse notes that the balancer is running.
func (m *stallMeter) pulse(at int64) {
	if gap := at - m.ranAt; m.ranAt > 0 && gap > maxPulseGap.Milliseconds() {
		m.unreported += gap
		m.resumedAt = at
		if gap > maxSilence.Milliseconds() {
			m.outdatedAt = at
		}
	}
	m.ranAt = at
}

// mark records in cur how it is affected by stalls.
func (m *stallMeter) mark(cur *state) {
	if m.ranAt == 0 {
		return
	}
	m.pulse(cur.At) // after a stall, a state can be ahead of the overdue pulse

	// The balancer needs a moment to check the nodes, and to learn what it has missed.
	isRecent := func(at int64) bool { return at > 0 && cur.At-at < sampleInterval.Milliseconds() }
	cur.stalledFor, m.unreported = m.unreported, 0
	cur.followsStall = cur.stalledFor > 0 || isRecent(m.resumedAt)
	cur.Outdated = isRecent(m.outdatedAt)
}

// watchStalls feeds the stall meter until ctx is done.
func (p *Page) watchStalls(ctx context.Context) {
	tick := time.Tick(pulseInterval)
	for {
		p.mu.Lock()
		p.history.stalls.pulse(time.Now().UnixMilli())
		p.mu.Unlock()

		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
	}
}
