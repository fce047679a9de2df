package healthcheck

import (
	"net"
	"slices"
	"sync"
)

// longPollSet tracks the pending long polls on /primary.
type longPollSet struct {
	mu      sync.Mutex
	waiters []*waiter // oldest first
}

type waiter struct {
	client   string
	released chan struct{} // closed to make the poll return early
}

// add registers a long poll. If that exceeds limit, it releases the oldest poll from the client
// with the most polls.
func (s *longPollSet) add(client string, limit int) *waiter {
	added := &waiter{client, make(chan struct{})}
	s.mu.Lock()
	defer s.mu.Unlock()

	s.waiters = append(s.waiters, added)
	if len(s.waiters) <= limit {
		return added
	}

	count := make(map[string]int)
	for _, w := range s.waiters {
		count[w.client]++
	}

	// MaxFunc breaks ties in favour of the first element, which is the oldest.
	oldest := slices.MaxFunc(s.waiters, func(a, b *waiter) int {
		return count[a.client] - count[b.client]
	})
	close(oldest.released)
	s.waiters = slices.DeleteFunc(s.waiters, func(w *waiter) bool { return w == oldest })
	return added
}

func (s *longPollSet) remove(w *waiter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiters = slices.DeleteFunc(s.waiters, func(other *waiter) bool { return other == w })
}

// stripPort returns the host part of addr, or addr itself if it has no port.
func stripPort(addr string) string {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return host
}
