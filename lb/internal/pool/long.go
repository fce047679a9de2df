package pool

import (
	"math"
	"net/netip"
	"slices"
)

// Long requests are uploads, upgraded connections, and all others that have taken long. The pool
// counts them for each client, so that one client cannot keep all connections from the others.

// half returns how many connections the long requests of one client may use while others need
// connections.
func (p *Pool) half() int64 { return max(1, p.most.Load()/2) }

// BeginUpload counts an upload or an upgraded connection as a long request. It returns false if
// they use half of the connections already, or if the client has its share of that half. Otherwise,
// EndUpload must follow.
func (p *Pool) BeginUpload(client netip.Addr) bool {
	if !p.uploads.Take(client, 1, p.half()) {
		return false
	}
	p.BeginLong(client)
	return true
}

// EndUpload ends BeginUpload.
func (p *Pool) EndUpload(client netip.Addr) {
	p.uploads.Give(client, 1)
	p.EndLong(client)
}

// BeginLong counts a request that has taken long. EndLong must follow, or Yield with the result true.
func (p *Pool) BeginLong(client netip.Addr) { p.long.Take(client, 1, math.MaxInt64) }

// EndLong ends BeginLong.
func (p *Pool) EndLong(client netip.Addr) { p.long.Give(client, 1) }

// IsHalfLong reports whether long requests use half of the connections or more.
func (p *Pool) IsHalfLong() bool {
	used := p.long.Used()
	return used > 0 && used >= p.half()
}

// HasHalf reports whether the long requests of one client use half of the connections or more.
func (p *Pool) HasHalf(client netip.Addr) bool { return p.long.Of(client) >= p.half() }

// Yield reports whether a long response must end because a request of another client waits for a
// connection. It returns true once for each such request, and only while the client's long requests
// use more than half of the connections.
func (p *Pool) Yield(client netip.Addr) bool {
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
	p.long.Give(client, 1)
	return true
}
