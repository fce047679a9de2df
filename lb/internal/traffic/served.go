package traffic

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

// Served counts the operations that each backend has answered, without refusals and errors. Its arrays are indexed by
// retry.Class. The zero value is ready to use.
type Served struct {
	mu     sync.Mutex // held while replacing counts
	counts atomic.Pointer[servedCounts]
}

// servedCounts is keyed by backend name. It is copied on write, so that requests need no lock.
type servedCounts map[string]*[2]atomic.Uint64

func (s *Served) load() servedCounts {
	if counts := s.counts.Load(); counts != nil {
		return *counts
	}
	return nil
}

// counters returns a backend's counters, creating them if necessary.
func (s *Served) counters(backend string) *[2]atomic.Uint64 {
	if c := s.load()[backend]; c != nil {
		return c
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	counts := servedCounts{backend: new([2]atomic.Uint64)}
	maps.Copy(counts, s.load()) // keeps the counters if another request has just created them
	s.counts.Store(&counts)
	return counts[backend]
}

// Take returns the counts of the given backends since the previous call, and forgets all other
// backends.
func (s *Served) Take(backends []string) map[string][2]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()

	taken := make(map[string][2]uint64)
	kept := make(servedCounts)
	for name, c := range s.load() {
		if slices.Contains(backends, name) {
			taken[name] = [2]uint64{c[0].Swap(0), c[1].Swap(0)}
			kept[name] = c
		}
	}
	s.counts.Store(&kept)
	return taken
}
