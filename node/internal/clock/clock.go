// Package clock provides the time on which a node bases its decisions. Decisions may depend only on the
// monotonic reading of a time, never on the wall clock, which administrators and NTP can change. To
// test this, builds with the faults tag can make the wall clock jump.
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
	return ctx.Err() == nil // if both have happened, select has chosen at random
}

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
