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
func (p *Pool) longRunningLimit() int64 { return max(1, p.maxConns.Load()/2) }

// AdmitLongRunning registers a request that is known in advance to be long-running. It returns
// false if such requests already hold half of the connections, or if client has used up its share
// of that half. If it returns true, the caller must call ReleaseLongRunning.
func (p *Pool) AdmitLongRunning(client netip.Addr) bool {
	if !p.admitted.TryAcquire(client, 1, p.longRunningLimit()) {
		return false
	}
	p.TrackLongRunning(client)
	return true
}

// ReleaseLongRunning undoes AdmitLongRunning.
func (p *Pool) ReleaseLongRunning(client netip.Addr) {
	p.admitted.Release(client, 1)
	p.UntrackLongRunning(client)
}

// TrackLongRunning registers a request that has turned out to be long-running. The caller must
// later call UntrackLongRunning, unless TryEvict returns true for the request.
func (p *Pool) TrackLongRunning(client netip.Addr) {
	p.longRunning.TryAcquire(client, 1, math.MaxInt64)
}

// UntrackLongRunning undoes TrackLongRunning.
func (p *Pool) UntrackLongRunning(client netip.Addr) { p.longRunning.Release(client, 1) }

// LongRunning returns the number of long-running requests.
func (p *Pool) LongRunning() int64 { return p.longRunning.Used() }

// LongRunningOf is like LongRunning but counts only the given client's requests.
func (p *Pool) LongRunningOf(client netip.Addr) int64 { return p.longRunning.UsedBy(client) }

// AtLongRunningLimit reports whether long-running requests hold at least half of the connections.
func (p *Pool) AtLongRunningLimit() bool {
	used := p.LongRunning()
	return used > 0 && used >= p.longRunningLimit()
}

// ClientAtLongRunningLimit is like AtLongRunningLimit but counts only the given client's requests.
func (p *Pool) ClientAtLongRunningLimit(client netip.Addr) bool {
	return p.longRunning.UsedBy(client) >= p.longRunningLimit()
}

// TryEvict reports whether one of client's long-running responses must be aborted because another
// client is waiting for a connection. It returns true at most once per waiting request, and only
// while client's long-running requests hold more than half of the connections.
func (p *Pool) TryEvict(client netip.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.numOpen() < p.limits.Open || p.longRunning.UsedBy(client) <= p.longRunningLimit() {
		return false
	}
	i := slices.IndexFunc(p.waiters, func(w waiter) bool { return w.client != client && !w.evicting })
	if i < 0 {
		return false
	}

	p.waiters[i].evicting = true
	p.longRunning.Release(client, 1)
	return true
}

// HasWaiters reports whether requests are waiting because all connections are in use. If not, TryEvict
// returns false.
func (p *Pool) HasWaiters() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.waiters) > 0 && p.numOpen() >= p.limits.Open
}
