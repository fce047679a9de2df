package proxy

import (
	"time"

	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// A request is lost if its connection breaks after it was sent. That usually means that the backend
// has crashed, but the request itself may be the cause, so we limit how often it can be lost.

// crashDuration is how long a crashing process may take to close its port once it has started closing
// its connections. A request that arrives in between is lost too.
const crashDuration = 100 * time.Millisecond

// A loss records where and when a request was lost.
type loss struct {
	backend *routing.Backend
	term    uint64    // distinguishes a leader from itself after a restart; zero for reads
	over    time.Time // when the crash is over, if there was one
}

// recordLoss records the last attempt if it lost a read or a route request.
func (x *exchange) recordLoss(result retry.Attempt) {
	if result.Kind != retry.Broken || !result.Sent || (!x.req.isRead() && x.req.target != upstream.Route) {
		return
	}

	over := time.Now().Add(min(crashDuration, x.req.settings.HoldTimeout))
	latest := loss{x.attempt.backend, x.dedup.term, over}
	for _, previous := range x.buffers.losses {
		// Count crashes rather than attempts, since a dying node can lose the same request on several
		// connections.
		sameNode := previous.backend == latest.backend && previous.term == latest.term
		switch {
		case !sameNode && x.req.target == upstream.Route:
			x.lostOnTwoNodes = true
		case sameNode && x.req.isRead() && !x.attempt.start.Before(previous.over):
			x.lostAgain = true
		}
	}
	x.buffers.losses = append(x.buffers.losses, latest)
}

// forgetLosses makes the request start over as if it had never been lost.
func (x *exchange) forgetLosses() {
	clear(x.buffers.losses)
	x.buffers.losses = x.buffers.losses[:0]
	x.lostAgain = false
}

// resetTried gives every backend another chance to serve a read, except those that have only just lost
// it and may still be crashing.
func (x *exchange) resetTried(now time.Time) {
	x.holding.triedSince = now
	x.buffers.tried = x.buffers.tried[:0]
	for _, l := range x.buffers.losses {
		if now.Before(l.over) {
			x.buffers.tried = append(x.buffers.tried, l.backend)
		}
	}
}
