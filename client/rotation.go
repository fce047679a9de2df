package client

import (
	"sync"
	"time"
)

// suspectSilence is how long calls must have waited for a server, without any of them being served,
// before the client gives up on it.
const suspectSilence = time.Second

// rotation tracks the address at which calls start. Addresses are indexes into Client.urls.
type rotation struct {
	size int

	mu        sync.Mutex
	current   int
	hasServed bool          // since it became the current address
	gaveUp    bool          // see failing
	silence   time.Duration // how long calls have waited for it since it last served one
	counted   time.Time     // waits before this time are already accounted for
}

func (r *rotation) first() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.current
}

// markFailing records that a batch was rejected, without switching addresses.
func (r *rotation) markFailing() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.gaveUp = true
}

// failing reports whether the client has given up on an address or a batch, and has not been served
// since.
func (r *rotation) failing() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.gaveUp
}

// served records that address i served a call. The client switches to i if the call had to fail over
// to it, or if the current address has not served anything yet.
func (r *rotation) served(i int, hasFailedOver bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i == r.current || hasFailedOver || !r.hasServed {
		r.moveTo(i, true)
	}
}

// failed records a failed attempt at address i, and reports whether it made the client move on. An
// attempt that merely ran out of time only adds its wait to the silence. Overlapping waits count once.
func (r *rotation) failed(i int, ranOutOfTime bool, silentSince time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i != r.current {
		return false
	}
	if wait := min(time.Since(silentSince), time.Since(r.counted)); wait > 0 {
		r.silence += wait
		r.counted = time.Now()
	}
	if ranOutOfTime && r.silence < suspectSilence {
		return false
	}
	r.moveTo((i+1)%r.size, false)
	return true
}

func (r *rotation) moveTo(i int, hasServed bool) {
	r.current = i
	r.hasServed = hasServed
	r.gaveUp = !hasServed
	r.silence = 0
	r.counted = time.Now()
}
