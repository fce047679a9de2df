package client

import (
	"sync"
	"time"
)

// hungThreshold is how long calls can wait on a server, without any of them being served, before
// the client switches to the next one.
const hungThreshold = time.Second

// rotation tracks which address new calls try first. Addresses are indexes into Client.urls.
type rotation struct {
	size int

	mu           sync.Mutex
	current      int
	served       bool          // current has served a call since we switched to it
	pinned       bool          // see pin
	gaveUp       bool          // see failing
	waited       time.Duration // total time spent waiting on current since it last served a call
	countedUntil time.Time     // waits up to this time have already been counted
}

// first returns the address that a new call should try first.
func (r *rotation) first() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.current
}

// pin keeps all calls at address i until it serves one. The balancer there has found that the nodes
// form another cluster, which the other addresses may lead to.
func (r *rotation) pin(i int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.switchTo(i, false)
	r.pinned = true
}

// unpin ends a pin at address i, which will never serve this client.
func (r *rotation) unpin(i int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i == r.current {
		r.pinned = false
	}
}

// allowed returns i, unless the client is pinned to another address.
func (r *rotation) allowed(i int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.pinned {
		return r.current
	}
	return i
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

// recordServed records that address i served a call. The client switches to i if the call had to
// fail over to it, or if the current address has not served anything yet.
func (r *rotation) recordServed(i int, failedOver bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i == r.current || !r.pinned && (failedOver || !r.served) {
		r.switchTo(i, true)
		r.pinned = false
	}
}

// recordFailure records a failed attempt at address i and reports whether the client switched
// addresses as a result. Timeouts cause a switch only once they add up to hungThreshold.
// Overlapping waits are counted once.
func (r *rotation) recordFailure(i int, timedOut bool, waitingSince time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if i != r.current {
		return false
	}

	if wait := min(time.Since(waitingSince), time.Since(r.countedUntil)); wait > 0 {
		r.waited += wait
		r.countedUntil = time.Now()
	}
	if timedOut && r.waited < hungThreshold {
		return false
	}

	if !r.pinned {
		i = (i + 1) % r.size
	}
	r.switchTo(i, false)
	return true
}

func (r *rotation) switchTo(i int, served bool) {
	r.current = i
	r.served = served
	r.gaveUp = !served
	r.waited = 0
	r.countedUntil = time.Now()
}
