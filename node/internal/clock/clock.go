// Package clock is the node's source of time. Decisions must depend only on monotonic clock
// readings, because an administrator or NTP can change the wall clock. Builds with the faults tag
// can make the wall clock jump in order to test this.
package clock

import (
	"context"
	"time"
)

// Sleep blocks for d or until ctx is done. It returns false if ctx is done.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil // select picks at random if both channels are ready
}

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
