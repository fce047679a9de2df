package pool

import (
	"math"
	"net/netip"
	"slices"
)

// Uploads, upgraded connections and long polls are known in advance to be long-running. Any other
// request becomes long-running if it takes long enough. The pool counts both kinds per client so
// that one client cannot monopolise the connections.

// longRunningLimit returns how many connections one client's long-running requests may hold when
// other clients need them.
func (p *Pool) half() int64 { return max(1, p.maxConns.Load()/2) }

// AdmitLongRunning registers a request that is known in advance to be long-running. It returns
// false if such requests already hold half of the connections, or if client has used up its share
// of that half. If it returns true, the caller must call ReleaseLongRunning.
func (p *Pool) BeginKnownLong(client netip.Addr) bool {
	if !p.knownLong.TryAcquire(client, 1, p.half()) {
		return false
	}
	p.BeginLong(client)
	return true
}

// ReleaseLongRunning undoes AdmitLongRunning.
func (p *Pool) EndKnownLong(client netip.Addr) {
	p.knownLong.Release(client, 1)
	p.EndLong(client)
}

// TrackLongRunning registers a request that has turned out to be long-running. The caller must
// later call UntrackLongRunning, unless TryEvict returns true for the request.
func (p *Pool) BeginLong(client netip.Addr) { p.long.TryAcquire(client, 1, math.MaxInt64) }

// UntrackLongRunning undoes TrackLongRunning.
func (p *Pool) EndLong(client netip.Addr) { p.long.Release(client, 1) }

// AtLongRunningLimit reports whether long-running requests hold at least half of the connections.
func (p *Pool) IsHalfLong() bool {
	used := p.long.Used()
	return used > 0 && used >= p.half()
}

// ClientAtLongRunningLimit is like AtLongRunningLimit but counts only the given client's requests.
func (p *Pool) HasHalf(client netip.Addr) bool { return p.long.Of(client) >= p.half() }

// TryEvict reports whether one of client's long-running responses must be aborted because another
// client is waiting for a connection. It returns true at most once per waiting request, and only
// while client's long-running requests hold more than half of the connections.
func (p *Pool) TryEvict(client netip.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.open() < p.limits.Open || p.long.Of(client) <= p.half() {
		return false
	}
	i := slices.IndexFunc(p.waiting, func(w waiter) bool { return w.client != client && !w.isPromised })
	if i < 0 {
		return false
	}

	p.waiting[i].isPromised = true
	p.long.Release(client, 1)
	return true
}
