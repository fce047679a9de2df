package healthcheck

import (
	"sync/atomic"
	"time"
)

const (
	// responseMargin is the ratio of the timeout to a node's recent response time. It allows for
	// requests on new TLS connections, which take three round trips where a check takes one.
	responseMargin = 4
	// maxAdaptedTimeout caps how far slow responses can raise a timeout.
	maxAdaptedTimeout = 10 * time.Second
)

// AdaptiveTimeout raises timeouts while a node is responding slowly, because it is far away or its
// CPU or disk is busy. With a fixed timeout, every request to such a node would fail. The zero
// value leaves timeouts unchanged. It is safe for concurrent use, although concurrent calls may
// lose an update.
type AdaptiveTimeout struct{ floor atomic.Int64 }

// Raise returns the given timeout, adjusted for recent response times.
func (a *AdaptiveTimeout) Raise(timeout time.Duration) time.Duration {
	return max(timeout, time.Duration(a.floor.Load()))
}

// Observe records how long a response took. A slow response raises timeouts immediately, and each
// fast one lowers them by a quarter.
func (a *AdaptiveTimeout) Observe(took time.Duration) {
	a.set(max(responseMargin*took, a.Raise(0)*3/4))
}

func (a *AdaptiveTimeout) set(floor time.Duration) {
	a.floor.Store(int64(min(floor, maxAdaptedTimeout)))
}
