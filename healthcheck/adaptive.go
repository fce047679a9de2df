package healthcheck

import (
	"sync/atomic"
	"time"
)

const (
	// responseMargin is how many of its recent response times a node gets. A request on a new TLS
	// connection takes three round trips, where a check took one.
	responseMargin = 4
	// maxAdaptedTimeout is the longest time to which slow responses raise a timeout.
	maxAdaptedTimeout = 10 * time.Second
)

// AdaptiveTimeout raises timeouts while a node responds slowly, because the node is far away or its
// processor or disk is busy. A fixed timeout would end each request to such a node. The zero value
// raises no timeout. The methods are safe for concurrent use; concurrent calls may lose an update.
type AdaptiveTimeout struct{ least atomic.Int64 }

// Raise returns the timeout that applies now instead of the given one.
func (a *AdaptiveTimeout) Raise(timeout time.Duration) time.Duration {
	return max(timeout, time.Duration(a.least.Load()))
}

// Observe records how long a response has taken. A slow response raises timeouts at once, and each
// fast one lowers them by a quarter.
func (a *AdaptiveTimeout) Observe(took time.Duration) {
	a.set(max(responseMargin*took, a.Raise(0)*3/4))
}

func (a *AdaptiveTimeout) set(least time.Duration) {
	a.least.Store(int64(min(least, maxAdaptedTimeout)))
}
