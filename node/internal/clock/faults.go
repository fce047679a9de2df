//go:build faults

package clock

import (
	"sync/atomic"
	"time"
	"unsafe"
)

// offsetSeconds is how far the simulated wall clock is ahead of the real one. It applies to every
// node in the process, just as a host's clock would.
var offsetSeconds atomic.Int64

// Now returns the current time, with the wall clock shifted by Jump. The monotonic reading used for
// comparisons and subtraction is unaffected, so only code that strips it will observe the jump.
//
// Package time offers no way to construct such a value, so we patch the first word of the time.Time
// directly. It stores the nanoseconds in the low 30 bits and the seconds above them.
func Now() time.Time {
	now := time.Now()
	*(*uint64)(unsafe.Pointer(&now)) += uint64(offsetSeconds.Load()) << 30
	return now
}

// Jump sets the wall clock's offset from the real time, truncated to whole seconds. A negative
// offset sets the clock back.
func Jump(offset time.Duration) { offsetSeconds.Store(int64(offset / time.Second)) }
