package connlimit

import (
	"net/netip"
	"sync"
	"sync/atomic"
)

// Shares divides a limited resource among clients so that no single client can starve the rest. The
// first three quarters of the limit are unrestricted, since many clients behind a proxy can share
// an address. Above that, the heaviest user is denied any more. IPv6 addresses in the same /64
// count as one client. The zero value is ready to use.
type Shares struct {
	mu       sync.Mutex
	used     atomic.Int64 // only modified with mu held
	byClient map[netip.Addr]int64
}

// TryAcquire tries to reserve n units for client and reports whether it succeeded. If so, the
// caller must release them with Release.
func (s *Shares) TryAcquire(client netip.Addr, n, limit int64) bool {
	client = clientKey(client)
	s.mu.Lock()
	defer s.mu.Unlock()

	total := s.used.Load() + n
	scarce := total > limit-limit/4
	if total > limit || (scarce && s.isHeaviestLocked(client)) {
		return false
	}

	if s.byClient == nil {
		s.byClient = make(map[netip.Addr]int64)
	}
	s.used.Store(total)
	s.byClient[client] += n
	return true
}

// UsedBy returns the number of units that client holds.
func (s *Shares) UsedBy(client netip.Addr) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byClient[clientKey(client)]
}

// isHeaviest reports whether client holds at least as many units as any other. client must have
// been normalised by clientKey.
func (s *Shares) isHeaviest(client netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isHeaviestLocked(client)
}

// isHeaviestLocked is like isHeaviest but requires s.mu to be held.
func (s *Shares) isHeaviestLocked(client netip.Addr) bool {
	own := s.byClient[client]
	for _, n := range s.byClient {
		if n > own {
			return false
		}
	}
	return true
}

// Release frees units reserved by TryAcquire.
func (s *Shares) Release(client netip.Addr, n int64) {
	client = clientKey(client)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.used.Add(-n)
	s.byClient[client] -= n
	if s.byClient[client] == 0 {
		delete(s.byClient, client)
	}
}

// Used returns the total number of units in use.
func (s *Shares) Used() int64 { return s.used.Load() }

// clientKey normalises an address for accounting. IPv6 addresses are reduced to their /64 prefix.
func clientKey(a netip.Addr) netip.Addr {
	a = a.Unmap()
	if a.Is6() {
		p, _ := a.WithZone("").Prefix(64) // cannot fail for an IPv6 address
		return p.Addr()
	}
	return a
}
