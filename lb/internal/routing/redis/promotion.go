package redis

import (
	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// A promotion normally takes the clients at once. It doesn't while the served process is answering, if the
// promoted one is outdated or has never synced, because that would hide the clients' data.

// A promotionState says what has become of a claimant's latest promotion.
type promotionState uint8

const (
	noPromotion promotionState = iota // there is none, or it has counted
	pending                           // it counts if the served process fails its next check, which may have failed already unnoticed
	passedOver                        // it counts only once the replicas move to it
)

// showsPromotion reports whether the process in last has been promoted, given that it now claims the lead with e.
func (g *group) showsPromotion(last *server, e healthcheck.Evidence) bool {
	// Sentinel also promotes a server that calls itself a primary already, which changes only its statistics.
	ranReplicaOf := e.RoleChanges > last.RoleChanges || (e.WasReplica && !last.WasReplica)
	if last.current {
		return !last.Claims || ranReplicaOf
	}

	// What a process does right after a stall may be a command that its sender has given up on. That does no
	// harm if the server that it was given up for is gone.
	return last.outdated && ranReplicaOf && !g.servedStillClaims()
}

// servedStillClaims reports whether the served process is a primary, as far as we know.
func (g *group) servedStillClaims() bool {
	be := g.served.backend
	return be != nil && g.isServed(be) && g.servers.Of(be).Claims
}

// settlePromotions decides on the pending promotions, after a check of the given backend.
func (g *group) settlePromotions(checked arbiter.Backend) {
	for _, be := range g.Backends {
		s := g.servers.Of(be)
		switch {
		case s.promotion != pending:
		case !g.isShieldedFrom(s):
			g.promote(be)
		case checked == g.served.backend:
			s.promotion = passedOver
		}
	}
}

// isShieldedFrom reports whether the served process keeps its clients although s has been promoted.
func (g *group) isShieldedFrom(s *server) bool {
	if !g.servedStillClaims() || g.served.restarted {
		return false
	}
	served := g.servers.Of(g.served.backend)
	return served.current && (s.outdated || isBehind(s, served))
}

// isBehind reports whether primary has a linked replica, while s has not synced since it started. A history
// alone proves nothing, because it can come from an old snapshot.
func isBehind(s, primary *server) bool {
	hasSynced := s.synced || (s.HasReceived && s.Parent == primary.History)
	return primary.HasLinkedReplica && !hasSynced
}

// promote serves be, whose promotion outdates all earlier ones.
func (g *group) promote(be arbiter.Backend) {
	for _, other := range g.servers {
		other.outdated, other.promotion = true, noPromotion
	}
	g.serve(be, true)
}

// reviewPromotions applies the same rule to the promotions that we have missed, and accepts one that was passed
// over once the replicas have moved.
func (g *group) reviewPromotions() {
	for _, be := range g.Backends {
		s := g.servers.Of(be)
		if s.Claims && s.WasReplica && !s.isDiscounted() && !g.isFollowed(be) && (g.isShieldedFrom(s) || g.isEmptyRival(s)) {
			s.promotion = passedOver
		}
	}

	if g.served.backend == nil {
		return
	}
	if rival := g.desertedFor(g.served.backend, true); rival != nil && g.servers.Of(rival).promotion == passedOver {
		g.promote(rival)
	}
}

// isEmptyRival is like isShieldedFrom for a balancer that has yet to serve anyone. It cannot tell whether a
// primary has restarted, so it only passes over a server that has no data to offer.
func (g *group) isEmptyRival(s *server) bool {
	return g.served.backend == nil && s.IsEmpty &&
		g.find(func(_ arbiter.Backend, other *server) bool {
			return other.current && other.Claims && isBehind(s, other)
		}) != nil
}
