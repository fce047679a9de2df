package connlimit

import (
	"net/netip"
	"sync"
	"sync/atomic"
)

// Shares divides a limited resource between clients, so that one of them cannot exclude all others.
// Up to three quarters of the limit, a client may use any part, because many clients behind a proxy
// have the same address. Above that, a client gets no more if no other client uses more than it
// does. IPv6 clients with the same /64 prefix count as one. The zero value is ready for use.
type Shares struct {
	mu       sync.Mutex
	used     atomic.Int64 // changes only while mu is locked
	byClient map[netip.Addr]int64
}

// TryAcquire takes n units for a client, and reports whether they were available. Release must
// follow.
func (s *Shares) TryAcquire(client netip.Addr, n, limit int64) bool {
	client = network(client)
	s.mu.Lock()
	defer s.mu.Unlock()
	total := s.used.Load() + n
	isScarce := total > limit-limit/4
	if total > limit || (isScarce && s.hasMostLocked(client)) {
		return false
	}
	if s.byClient == nil {
		s.byClient = make(map[netip.Addr]int64)
	}
	s.used.Store(total)
	s.byClient[client] += n
	return true
}

// Of returns how many units a client uses.
func (s *Shares) Of(client netip.Addr) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byClient[network(client)]
}

// hasMost reports whether no other client uses more. client must be a result of network.
func (s *Shares) hasMost(client netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hasMostLocked(client)
}

// hasMostLocked is hasMost for a caller that holds the lock.
func (s *Shares) hasMostLocked(client netip.Addr) bool {
	own := s.byClient[client]
	for _, n := range s.byClient {
		if n > own {
			return false
		}
	}
	return true
}

// Release returns units that TryAcquire has taken.
func (s *Shares) Release(client netip.Addr, n int64) {
	client = network(client)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.used.Add(-n)
	s.byClient[client] -= n
	if s.byClient[client] == 0 {
		delete(s.byClient, client)
	}
}

// Used returns how many units are in use.
func (s *Shares) Used() int64 { return s.used.Load() }

// network returns the address by which a client is counted.
func network(a netip.Addr) netip.Addr {
	a = a.Unmap()
	if a.Is6() {
		p, _ := a.WithZone("").Prefix(64) // valid for each IPv6 address
		return p.Addr()
	}
	return a
}
