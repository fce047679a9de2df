package redis

import (
	"slices"

	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// A host with several addresses is several backends, as when Debian's /etc/hosts adds 127.0.1.1. One of them
// speaks for the process for as long as it answers, and only the checks of that one count.

// mergeAddresses is called when be's check has found the given process, which may be "". It reports whether
// another backend speaks for that.
func (g *group) mergeAddresses(be arbiter.Backend, process string) bool {
	if process == "" {
		return false
	}

	twin := g.find(func(other arbiter.Backend, s *server) bool { return other != be && s.Process == process })
	switch {
	case twin == nil:
		g.servers.Of(be).sameAs = nil
	case g.servers.Of(twin).current:
		g.makeAlias(be, twin)
		return true
	default:
		g.handOver(twin, be)
	}
	return false
}

// handOver lets another backend speak for from's process.
func (g *group) handOver(from, to arbiter.Backend) {
	*g.servers.Of(to) = *g.servers.Of(from)
	g.makeAlias(from, to)
}

// makeAlias records that be is a further address of speaker's process.
func (g *group) makeAlias(be, speaker arbiter.Backend) {
	s := g.servers.Of(be)
	*s = server{listedAt: s.listedAt, known: true, sameAs: speaker}
	for _, other := range g.servers {
		if other.sameAs == be {
			other.sameAs = speaker
		}
	}
	if g.served.backend == be {
		g.served.backend = speaker
	}
}

// handOverRemoved keeps what we know about a process if only some of its addresses have been removed.
func (g *group) handOverRemoved() {
	for _, be := range g.Backends {
		s := g.servers.Of(be)
		if s.sameAs == nil || slices.Contains(g.Backends, s.sameAs) {
			continue
		}
		g.handOver(s.sameAs, be)
		s.current = s.current && be.Observation().Evidence.Process == s.Process
	}
}
