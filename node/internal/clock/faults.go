//go:build faults

package clock

import (
	"sync/atomic"
	"time"
	"unsafe"
)

// aheadSeconds is how far the wall clock of this process is ahead of the true time. All nodes in a
// process share it, as they would share the clock of a host.
var aheadSeconds atomic.Int64

// Now returns the current time with the wall clock that Jump has set. Its monotonic reading, which
// comparisons and differences use, is that of time.Now. Code that drops the monotonic reading sees
// the jump.
//
// Package time cannot create such a time. Now therefore changes the first word of a time.Time, which
// holds the nanoseconds in its lower 30 bits and the seconds above them.
func Now() time.Time {
	now := time.Now()
	*(*uint64)(unsafe.Pointer(&now)) += uint64(aheadSeconds.Load()) << 30
	return now
}

// Jump sets the wall clock of this process ahead of the true time, in whole seconds. A negative
// duration sets the wall clock back.
func Jump(ahead time.Duration) { aheadSeconds.Store(int64(ahead / time.Second)) }
