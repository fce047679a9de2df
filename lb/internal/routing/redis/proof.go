package redis

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// Every Redis server starts as a primary unless it is told otherwise, so its claim proves nothing, and the
// order of claims proves little. If the checks supply evidence, the best proof wins instead:
//
//  1. A process that we see being promoted is served at once, with the exceptions in promotion.go.
//  2. A served process that has had proof stays, and clients wait while it is silent; see choose.
//  3. Otherwise, a claimant gets a point for having been promoted, and one if a replica follows it. The
//     highest score wins, unless something speaks against it; see doubt.
//
// If nobody wins, connections wait, and the claimants' states say why. "Which Redis server is the primary" in
// docs/internals/balancer.md gives the reasons.

const (
	// firstAnswerTime is how long a claimant waits for the first checks of the other backends.
	firstAnswerTime = 250 * time.Millisecond
	// lapseTime is how long a silent server stands in the way of others, if it has never answered or its
	// replicas have left it.
	lapseTime = 15 * time.Second
)

const adviceReplicaOf = "; unless Sentinel settles this, compare their data (DBSIZE), " +
	"then run REPLICAOF HOST PORT on the one to discard, which erases its data"

// objectionTie begins the objection that applies to several claimants alike.
const objectionTie = "the proof is equally good for "

// decide is like Arbiter.Decide.
func (g *group) decide(old *arbiter.Decision, now time.Time) *arbiter.Decision {
	d := new(arbiter.Decision)
	winner, objection := g.choose(d, now)
	if winner != nil {
		objection = g.explainLoss(winner)
	}

	leader, doubt := -1, ""
	nodes := make([]arbiter.Node, len(g.Backends))
	for i, be := range g.Backends {
		nodes[i] = be.Node(be.Observation().Report)
		n := &nodes[i]
		followed, sameAs := g.servers.Of(be).primary, g.servers.Of(be).sameAs
		switch {
		case n.Backend == winner:
			if g.canLead(*n) {
				leader = i
			}
		case sameAs != nil:
			markAlias(n, sameAs)
		case n.Primary:
			n.Deposed = "it claims to be the primary, but " + objection
			doubt = cmp.Or(doubt, explainWait(n, objection))
		case n.Up && winner != nil && followed != nil && followed != winner && g.servers.Of(followed).Claims:
			n.Ready, n.Reason = false, "it follows "+followed.Name()+", but the primary is "+winner.Name()
		}
	}

	d.Route(nodes, arbiter.Leadership{Index: leader}, old, now)
	if leader < 0 {
		d.Doubt = doubt
	}

	// Failed checks alone close no connections, but an answer that doesn't make a server the leader does.
	keep := cmp.Or(winner, g.served.backend)
	if keep != nil && g.servers.Of(keep).current && (keep != winner || !keep.Observation().Report.Primary) {
		keep = nil
	}
	g.findTrouble(d, keep)
	return d
}

// markAlias takes n out of rotation, because speaker is another address of the same process.
func markAlias(n *arbiter.Node, speaker arbiter.Backend) {
	if n.Up {
		n.Primary, n.Ready, n.Reason = false, false, "it is another address of "+speaker.Name()
	}
}

// canLead reports whether the winner n gets new clients. A busy one does, so that they see its error and can
// send SCRIPT KILL, unless a rival shows that it may have been replaced.
func (g *group) canLead(n arbiter.Node) bool {
	if !g.servers.Of(n.Backend).busy {
		return n.Primary && !n.Suspect
	}
	return g.find(func(_ arbiter.Backend, s *server) bool { return s.current && s.Claims }) == nil
}

// explainWait returns why connections wait although n claims the lead. In a tie, it singles out nobody, since
// that would look like the server to discard.
func explainWait(n *arbiter.Node, objection string) string {
	if strings.HasPrefix(objection, objectionTie) {
		return "connections wait because " + objection
	}
	return "connections wait because " + n.Name() + " claims to be the primary, but " + objection
}

// explainLoss returns the objection to every claim but winner's.
func (g *group) explainLoss(winner arbiter.Backend) string {
	name := winner.Name()
	if g.servers.Of(winner).current {
		return name + " has better proof" + adviceReplicaOf
	}
	return name + ", which is failing its checks, has better proof; " +
		"if that is gone for good, remove " + name + " from the backends"
}

// choose returns the backend with the best proof, which may be busy or silent. If there is none, it returns
// the objection to the claimants.
func (g *group) choose(d *arbiter.Decision, now time.Time) (winner arbiter.Backend, objection string) {
	g.reviewPromotions()
	g.lapseClaims(d, now)
	claimants := slices.DeleteFunc(slices.Clone(g.Backends), func(be arbiter.Backend) bool { return !g.mayClaim(d, be, now) })

	// A successor shows that there has been a promotion that we missed.
	incumbent := g.served.backend
	if !slices.Contains(claimants, incumbent) || !g.isServed(incumbent) || g.hasSuccessor(incumbent) {
		incumbent = nil
	}
	if incumbent != nil && g.served.proven {
		// Sentinel can choose a server that has restarted as a primary, which only INFO commandstats shows.
		// Without that, an operator's mistake looks the same, and moving the clients would lose their data.
		if rival := g.desertedFor(incumbent, true); rival != nil {
			return nil, "the replicas of " + incumbent.Name() + " have moved to " + rival.Name() + ", which was not promoted" + adviceReplicaOf
		}
		return incumbent, ""
	}

	best, points := g.findBest(claimants)
	switch {
	case len(best) == 0:
		return nil, "" // there is nobody to object to
	case slices.Contains(best, incumbent):
		winner = incumbent
	case len(best) > 1:
		return nil, g.explainTie(best)
	default:
		winner = best[0]
		if objection := g.doubt(d, winner, points, now); objection != "" {
			return nil, objection
		}
	}

	if g.servers.Of(winner).current {
		g.serve(winner, points > 0)
	}
	return winner, ""
}

// lapseClaims ends the claim of a silent server whose replicas have left it, since its host may be gone for
// good.
func (g *group) lapseClaims(d *arbiter.Decision, now time.Time) {
	for be, s := range g.servers {
		if !s.Claims || s.silentSince.IsZero() || g.desertedFor(be, false) == nil {
			continue
		}
		if g.desertedFor(be, true) != nil || d.Reached(s.silentSince.Add(lapseTime), now) {
			s.outdated = true
		}
	}
}

// desertedFor returns another claimant that a replica follows, provided that none is connected to be.
// Otherwise it returns nil. If mustBeRepointed is set, only a replica that we saw move counts.
func (g *group) desertedFor(be arbiter.Backend, mustBeRepointed bool) arbiter.Backend {
	if g.find(func(_ arbiter.Backend, s *server) bool { return s.primary == be && s.Linked }) != nil {
		return nil
	}

	replica := g.find(func(_ arbiter.Backend, s *server) bool {
		followsRival := s.primary != nil && s.primary != be && g.servers.Of(s.primary).Claims
		return followsRival && (s.repointed || !mustBeRepointed)
	})
	if replica == nil {
		return nil
	}
	return g.servers.Of(replica).primary
}

// mayClaim reports whether be competes for the lead. One that has never shown its role does for a while,
// because it could be the real primary.
func (g *group) mayClaim(d *arbiter.Decision, be arbiter.Backend, now time.Time) bool {
	s := g.servers.Of(be)
	if !s.known {
		return s.busy || !d.Reached(s.listedAt.Add(lapseTime), now)
	}
	return s.Claims && (s.current || !s.isDiscounted())
}

// findBest returns the claimants with the highest score.
func (g *group) findBest(claimants []arbiter.Backend) (best []arbiter.Backend, top int) {
	for _, be := range claimants {
		points := 0
		if g.isPromoted(be) {
			points++
		}
		if g.isFollowed(be) {
			points++
		}

		if points > top {
			best, top = nil, points
		}
		if points == top {
			best = append(best, be)
		}
	}
	return best, top
}

// isPromoted reports whether be's process has been promoted, and nothing shows a later promotion.
func (g *group) isPromoted(be arbiter.Backend) bool {
	s := g.servers.Of(be)
	return s.WasReplica && !s.isDiscounted() && !g.hasSuccessor(be)
}

// hasSuccessor reports whether one of be's replicas has been promoted and claims the lead.
func (g *group) hasSuccessor(be arbiter.Backend) bool {
	history := g.servers.Of(be).History
	return history != "" && g.find(func(_ arbiter.Backend, s *server) bool {
		return s.Claims && s.WasReplica && !s.isDiscounted() && s.Parent == history
	}) != nil
}

// isFollowed reports whether be has a replica, which need not be a backend. An outdated server's word for that
// doesn't count, because it still lists the replicas that left or died while it was stalled.
func (g *group) isFollowed(be arbiter.Backend) bool {
	s := g.servers.Of(be)
	reportsReplica := s.current && s.HasReplicas && !s.outdated
	return reportsReplica || g.find(func(_ arbiter.Backend, s *server) bool { return s.primary == be }) != nil
}

// explainTie returns the objection when several backends have the highest score.
func (g *group) explainTie(best []arbiter.Backend) string {
	var names []string
	for _, be := range best {
		if !g.servers.Of(be).known {
			return explainUnknown(be)
		}
		names = append(names, be.Name())
	}
	return objectionTie + strings.Join(names, " and ") + adviceReplicaOf
}

func explainUnknown(be arbiter.Backend) string {
	return be.Name() + " has yet to show its role, and may have better proof; if it is gone for good, remove it from the backends"
}

// doubt returns why be, which alone has the highest score, must not take over, or "" if it may.
func (g *group) doubt(d *arbiter.Decision, be arbiter.Backend, points int, now time.Time) string {
	unchecked := g.find(func(other arbiter.Backend, s *server) bool {
		return other.Observation().Status == healthcheck.Unchecked && !d.Reached(s.listedAt.Add(firstAnswerTime), now)
	})
	if unchecked != nil {
		return explainUnknown(unchecked)
	}

	// A primary that has restarted has lost its proof, and a replica may be following its old settings.
	last := g.served.backend
	anotherLed := last != nil && last != be
	if anotherLed && g.served.proven && !g.isServed(last) && g.servers.Of(last).Claims && !g.isPromoted(be) {
		return "so does " + last.Name() + ", which was the primary until it restarted" + adviceReplicaOf
	}
	if points > 0 {
		return ""
	}

	const noProof = "it has neither a replica nor the latest promotion, and "
	if replica := g.find(func(_ arbiter.Backend, s *server) bool { return s.isReplica() }); replica != nil {
		return noProof + replica.Name() + " follows " + g.servers.Of(replica).Upstream + adviceReplicaOf
	}
	if anotherLed {
		return noProof + "the last primary was " + last.Name() + "; to accept it anyway, restart the balancer"
	}
	return ""
}
