// Package clock provides the time on which a node bases its decisions. Decisions may depend only on
// the monotonic reading of a time, never on the wall clock, which administrators and NTP can change.
// To test this, builds with the tag faults can make the wall clock jump.
package clock

import (
	"context"
	"time"
)

// Sleep blocks for d or until ctx ends, and reports whether all of d has passed.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
