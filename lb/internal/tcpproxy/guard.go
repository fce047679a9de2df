package tcpproxy

import (
	"maps"
	"sync"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
)

// A shutdownGuard keeps new clients away from backends that may be crashing or shutting down, until a health
// check can tell. It is safe for concurrent use.
//
// A server that closes a connection after a goodbye or an idle timeout looks the same. If its checks go to
// the client port, one of them settles that within a round trip. A separate health port may be slow to
// notice, so there we can only wait.
type shutdownGuard struct {
	confirm func(*routing.Backend) <-chan struct{} // see routing.Registry.Confirm

	mu    sync.Mutex
	signs map[*routing.Backend]shutdownSigns
}

type shutdownSigns struct {
	lastClose  time.Time // when the backend last closed an established connection
	avoidUntil time.Time
	alive      <-chan struct{} // from confirm; nil until it has been called after the latest sign
}

// signLifetime is how long a close by the backend counts as recent.
const signLifetime = time.Second

// recordClose records that be has closed an established connection.
func (g *shutdownGuard) recordClose(be *routing.Backend, now time.Time) {
	g.update(be, now, func(s *shutdownSigns) { s.lastClose, s.alive = now, nil })
}

// avoid checks be, and holds its new clients for long enough that the check is likely to notice a shutdown.
// They are held longer if be itself has just closed a connection, since not every health endpoint reports one.
func (g *shutdownGuard) avoid(be *routing.Backend, now time.Time) {
	g.update(be, now, func(s *shutdownSigns) {
		s.avoidUntil = now.Add(retryInterval)
		if now.Sub(s.lastClose) < signLifetime {
			s.avoidUntil = now.Add(time.Second / 2)
		}
		s.alive = g.confirm(be)
	})
}

// avoids reports whether be must not receive new connections. If a check can end the wait early, it may,
// and holdBack applies instead.
func (g *shutdownGuard) avoids(be *routing.Backend, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !be.SharesHealthPort() && now.Before(g.signs[be].avoidUntil)
}

// holdBack says how long be must not be sent a new client's first bytes, because a crashing process closes its
// connections before its listening port: until the given time, or until alive is closed. alive may be nil.
func (g *shutdownGuard) holdBack(be *routing.Backend, now time.Time) (until time.Time, alive <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()

	s := g.signs[be]
	until = s.lastClose.Add(retryInterval)
	if be.SharesHealthPort() && s.avoidUntil.After(until) {
		until = s.avoidUntil
	}
	if !now.Before(until) {
		return now, nil
	}
	if !be.SharesHealthPort() {
		return until, nil
	}

	if s.alive == nil {
		s.alive = g.confirm(be)
		g.signs[be] = s
	}
	return until, s.alive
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
