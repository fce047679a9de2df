package redis

import (
	"cmp"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// group is what an Arbiter knows about the processes behind Redis or Valkey backends. This file
// keeps that up to date, promotion.go judges promotions, and proof.go chooses the primary.
type group struct {
	arbiter.Roster
	servers arbiter.PerBackend[server]
	served  servedProcess
}

type server struct {
	// Evidence is from the last reply that had any. A claim lasts while its process is busy or silent, and
	// ends when its port closes.
	healthcheck.Evidence

	listedAt    time.Time // when it became a backend
	known       bool      // it has shown its role, or refused a check
	current     bool      // Evidence is from its latest check
	busy        bool      // its latest check got an error that clients would get too
	silentSince time.Time // when it stopped giving either kind of answer; zero while it does

	// sameAs is set if this backend is a further address of another one's process. It then has no Evidence.
	sameAs arbiter.Backend

	// synced is set if we have seen this process linked to a primary, or have served it.
	synced    bool
	promotion promotionState

	// outdated is set if another server has been promoted since this process last answered as a replica, or
	// if its claim has lapsed.
	outdated bool
	// repointed is set if we saw this replica being given another primary since the served process changed.
	// One that restarts with another primary in its settings doesn't count, because those may be old.
	repointed bool

	primary arbiter.Backend // the backend that it follows, if it is a replica that answers; see findPrimaries
}

func (s *server) isReplica() bool { return s.current && !s.Claims }

// isDiscounted reports whether the server's past promotion, if it has had one, proves nothing.
func (s *server) isDiscounted() bool { return s.outdated || s.promotion != noPromotion }

// A servedProcess is the current or most recent leader.
type servedProcess struct {
	backend   arbiter.Backend
	process   string
	proven    bool // it has had proof, unlike a lone server
	restarted bool // it took over without having synced, so it may have lost data that others have
}

// observe is like Arbiter.Observe, but reports only the changes that a repeated answer can cause.
func (g *group) observe(be arbiter.Backend, o healthcheck.Observation, now time.Time) bool {
	s, servedBefore, sameAsBefore := g.servers.Of(be), g.served, g.servers.Of(be).sameAs
	wasCurrent := s.current
	if !g.mergeAddresses(be, o.Evidence.Process) {
		g.record(be, o, now)
		g.settlePromotions(be)
	}
	return g.served != servedBefore || s.sameAs != sameAsBefore || s.current != wasCurrent
}

// record updates be's state with the result of a check.
func (g *group) record(be arbiter.Backend, o healthcheck.Observation, now time.Time) {
	s, e := g.servers.Of(be), o.Evidence
	last := *s
	s.current, s.busy = e.Process != "", e.Busy
	s.known = s.known || s.current || o.Status.ShowsRole() || o.Status == healthcheck.Refused

	switch {
	case s.current, s.busy:
		s.silentSince = time.Time{}
	case o.Status == healthcheck.Up: // the checks ask for no evidence, or no longer do
		*s = server{known: true}
	case o.Status == healthcheck.Refused:
		s.Claims, s.silentSince = false, time.Time{}
	case s.silentSince.IsZero():
		s.silentSince = now
	}
	if !s.current {
		return
	}

	same := e.Process == last.Process
	witnessed := same && last.current && !last.outdated

	s.Evidence = e
	s.WasReplica = e.WasReplica || !e.Claims || (same && last.WasReplica) // the counter can be reset, or missing
	s.synced = e.Linked || (same && last.synced)
	s.outdated = same && last.outdated && e.Claims
	s.repointed = same && !e.Claims && (last.repointed || (witnessed && e.Upstream != last.Upstream))

	switch {
	case !same || !e.Claims:
		s.promotion = noPromotion
	case g.showsPromotion(&last, e):
		s.promotion = pending
	}
}

// serve records that be's process leads.
func (g *group) serve(be arbiter.Backend, proven bool) {
	s := g.servers.Of(be)
	if !g.isServed(be) {
		g.served = servedProcess{backend: be, process: s.Process, restarted: g.served.backend != nil && !s.synced && !s.HasReceived}
		for _, other := range g.servers {
			other.repointed = false
		}
	}
	g.served.proven = g.served.proven || proven
	s.outdated, s.promotion, s.synced = false, noPromotion, true
}

// isServed reports whether be still has the process that leads, or led last.
func (g *group) isServed(be arbiter.Backend) bool {
	return be == g.served.backend && g.servers.Of(be).Process == g.served.process
}

// refresh prepares for a decision, and reports whether there is evidence to base it on. There is none if the
// patterns select a primary that doesn't call itself one.
func (g *group) refresh(now time.Time) bool {
	g.handOverRemoved()
	g.servers.Keep(g.Backends)
	if g.servers[g.served.backend] == nil {
		g.served = servedProcess{}
	}

	hasEvidence, overruled := false, false
	for _, be := range g.Backends {
		s := g.servers.Of(be)
		if s.listedAt.IsZero() {
			s.listedAt = now
		}
		hasEvidence = hasEvidence || s.Process != "" || (s.busy && !s.known)
		overruled = overruled || (be.Observation().Report.Primary && !s.Claims && s.sameAs == nil)
	}
	if !hasEvidence || overruled {
		return false
	}

	g.findPrimaries()
	return true
}

// findPrimaries works out whom each replica follows. Addresses can differ behind NAT, and a replica keeps its
// old history until it has connected, so each is the other's fallback.
func (g *group) findPrimaries() {
	presumed := g.presumedPrimary()
	for _, s := range g.servers {
		s.primary = nil
		if !s.isReplica() {
			continue
		}

		byAddress := g.find(func(be arbiter.Backend, _ *server) bool {
			return s.Upstream == arbiter.HostPort(be.Address().HTTP) || s.Upstream == be.DialAddr()
		})
		if byAddress != nil {
			byAddress = cmp.Or(g.servers.Of(byAddress).sameAs, byAddress)
		}
		byHistory := g.find(func(_ arbiter.Backend, other *server) bool {
			return other.Claims && s.History != "" && s.History == other.History
		})
		if s.Linked {
			// A server that has been busy ever since we met it has not shown its history.
			busy := g.find(func(_ arbiter.Backend, other *server) bool { return other.busy && !other.known })
			s.primary = cmp.Or(byHistory, byAddress, busy)
		} else {
			s.primary = cmp.Or(byAddress, byHistory, presumed)
		}
	}
}

// presumedPrimary returns the backend that a replica is taken to follow if it is waiting for an address that we
// don't know, or nil. That address may be the balancer's, and the replica cannot connect until we serve someone.
func (g *group) presumedPrimary() arbiter.Backend {
	if g.served.backend != nil {
		return g.served.backend
	}

	// Any backend but a replica could be behind that address, even one that is down.
	candidates := slices.DeleteFunc(slices.Clone(g.Backends), func(be arbiter.Backend) bool {
		s := g.servers.Of(be)
		return s.isReplica() || s.sameAs != nil
	})
	if len(candidates) != 1 {
		return nil
	}
	return candidates[0]
}

// find returns the first backend that satisfies match, or nil.
func (g *group) find(match func(arbiter.Backend, *server) bool) arbiter.Backend {
	for _, be := range g.Backends {
		if match(be, g.servers.Of(be)) {
			return be
		}
	}
	return nil
}

// frozenTime is how long a server must be silent to lose its readers. A subscriber never sends anything, so
// it has no way to notice, but a slow command must not cost it its messages.
const frozenTime = 10 * time.Second

// findTrouble reports that no backend but keep is the primary, and that a frozen one is lost if its readers
// have somewhere else to go. keep may be nil.
func (g *group) findTrouble(d *arbiter.Decision, keep arbiter.Backend) {
	d.SetTroubleOfRemoved(arbiter.Trouble{NotPrimary: true})
	for _, n := range d.Nodes {
		if keep != nil && cmp.Or(g.servers.Of(n.Backend).sameAs, n.Backend) == keep {
			continue
		}

		trouble := arbiter.Trouble{NotPrimary: true}
		if n.TimedOut() && len(d.Readers) > 0 {
			trouble.LostAt = g.servers.Of(n.Backend).silentSince.Add(frozenTime)
		}
		d.SetTrouble(n.Backend, trouble)
	}
}
