package tcpproxy

import (
	"maps"
	"sync"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
)

// A shutdownGuard keeps new clients away from backends that may be crashing or shutting down, until a health
// check can tell. It is safe for concurrent use, and the zero value is ready to use.
type shutdownGuard struct {
	mu    sync.Mutex
	signs map[*routing.Backend]shutdownSigns
}

type shutdownSigns struct {
	lastClose  time.Time // when the backend last closed an established connection
	avoidUntil time.Time
}

// signLifetime is how long a close by the backend counts as recent.
const signLifetime = time.Second

// recordClose records that be has closed an established connection.
func (g *shutdownGuard) recordClose(be *routing.Backend, now time.Time) {
	g.update(be, now, func(s *shutdownSigns) { s.lastClose = now })
}

// avoid holds be's new connections for long enough that a health check is likely to notice a shutdown. They
// are held longer if be itself has just closed one, since not every health endpoint reports a shutdown.
func (g *shutdownGuard) avoid(be *routing.Backend, now time.Time) {
	g.update(be, now, func(s *shutdownSigns) {
		s.avoidUntil = now.Add(retryInterval)
		if now.Sub(s.lastClose) < signLifetime {
			s.avoidUntil = now.Add(time.Second / 2)
		}
	})
}

// avoids reports whether be must not receive new connections.
func (g *shutdownGuard) avoids(be *routing.Backend, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return now.Before(g.signs[be].avoidUntil)
}

// quietUntil returns the time until which be must not be sent a new client's first bytes, because a crashing
// process closes its connections before its listening port. It is usually in the past.
func (g *shutdownGuard) quietUntil(be *routing.Backend) time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.signs[be].lastClose.Add(retryInterval)
}

// update changes be's signs, and forgets those that have expired, since their backends may have been removed.
func (g *shutdownGuard) update(be *routing.Backend, now time.Time, change func(*shutdownSigns)) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.signs == nil {
		g.signs = make(map[*routing.Backend]shutdownSigns)
	}
	maps.DeleteFunc(g.signs, func(_ *routing.Backend, s shutdownSigns) bool {
		return now.Sub(s.lastClose) >= signLifetime && now.After(s.avoidUntil)
	})

	s := g.signs[be]
	change(&s)
	g.signs[be] = s
}
