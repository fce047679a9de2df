package pool

import (
	"math"
	"net/netip"
	"slices"
)

// Uploads, upgraded connections and long polls are known to be long before they are sent. Any other
// request becomes a long one when it has taken long. The pool counts both kinds for each client, so
// that one client cannot keep all connections from the others.

// half returns how many connections the long requests of one client may use while others need
// connections.
func (p *Pool) half() int64 { return max(1, p.maxConns.Load()/2) }

// BeginKnownLong counts a request that is known to be long. It returns false if such requests
// use half of the connections already, or if the client has its share of that half. Otherwise,
// EndKnownLong must follow.
func (p *Pool) BeginKnownLong(client netip.Addr) bool {
	if !p.knownLong.TryAcquire(client, 1, p.half()) {
		return false
	}
	p.BeginLong(client)
	return true
}

// EndKnownLong ends BeginKnownLong.
func (p *Pool) EndKnownLong(client netip.Addr) {
	p.knownLong.Release(client, 1)
	p.EndLong(client)
}

// BeginLong counts a request that has taken long. EndLong must follow, or TryEvict with the result
// true.
func (p *Pool) BeginLong(client netip.Addr) { p.long.TryAcquire(client, 1, math.MaxInt64) }

// EndLong ends BeginLong.
func (p *Pool) EndLong(client netip.Addr) { p.long.Release(client, 1) }

// IsHalfLong reports whether long requests use half of the connections or more.
func (p *Pool) IsHalfLong() bool {
	used := p.long.Used()
	return used > 0 && used >= p.half()
}

// HasHalf reports whether the long requests of one client use half of the connections or more.
func (p *Pool) HasHalf(client netip.Addr) bool { return p.long.Of(client) >= p.half() }

// TryEvict reports whether a long response must end because a request of another client waits for a
// connection. It returns true once for each such request, and only while the client's long requests
// use more than half of the connections.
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
