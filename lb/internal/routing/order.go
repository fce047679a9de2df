package routing

import (
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// A claimOrder numbers the backends' claims to be the primary, to break ties within a term. Other services
// have no terms, so it may be all that we have.
type claimOrder struct {
	claims perBackend[claim]
	latest uint64 // highest number granted so far

	// hasRoles reports whether a backend that loses to another's claim must be kept from reads. That is so
	// unless followers may serve reads and every backend has only ever claimed the lead, as with a catch-all
	// route. Our choice of leader is then arbitrary, and no better informed than the others.
	hasRoles bool
}

// A claim lasts until its backend says that it is not the primary, even if that is unresponsive.
type claim struct {
	number     uint64    // higher for more recent claims; zero if there is none, or it has yet to be granted
	promotedAt time.Time // when the backend went straight from another role to primary, if it did
}

func newClaimOrder() claimOrder { return claimOrder{claims: make(perBackend[claim])} }

// observe is like arbiter.observe.
func (c *claimOrder) observe(be *Backend, o healthcheck.Observation, now time.Time) {
	last := be.observation
	switch {
	case !o.Report.Primary && o.Status.ShowsRole():
		*c.claims.of(be) = claim{}
		c.hasRoles = true
	case o.Report.Primary && !last.Report.Primary && last.Status.ShowsRole():
		c.claims.of(be).promotedAt = now
	}
}

// grant numbers the claim of each primary that has no number yet, unless mustWait holds it back.
func (c *claimOrder) grant(r *roster, mustWait func(*Backend) bool) {
	c.claims.keep(r.backends)
	if len(c.claims) == 0 {
		c.hasRoles = false // every backend is new
	}
	if r.cfg.Checks.ReplicaPath == "" || r.cfg.Checks.PrimarySend != "" {
		c.hasRoles = true
	}

	for _, be := range r.backends {
		if claim := c.claims.of(be); be.observation.Report.Primary && claim.number == 0 && !mustWait(be) {
			c.latest++
			claim.number = c.latest
		}
	}
}

// stamp returns n with its backend's claim.
func (c *claimOrder) stamp(n Node) Node {
	claim := c.claims.of(n.Backend)
	n.claim, n.promotedAt = claim.number, claim.promotedAt
	return n
}

// markDeposed marks the nodes that still claim to be the leader although they have been superseded. That
// happens when one is hung, is partitioned from the others or has restarted with its old role. leader is
// an index or -1, and term is the highest leader term so far.
func (c *claimOrder) markDeposed(nodes []Node, leader int, term uint64) {
	for i, n := range nodes {
		switch {
		case !n.Primary:
		case n.Term < term:
			nodes[i].deposed = fmt.Sprintf("it claims to be the leader in term %d, but another backend is the leader in term %d",
				n.Term, term)
		case c.hasRoles && leader >= 0 && nodes[leader].supersedes(n):
			nodes[i].deposed = "it claims to be the leader, but " + nodes[leader].Name() + " has superseded it"
		}
	}
}

// findLeader returns the index of the primary with the highest term, or -1 if there is none. It
// ignores suspect nodes and terms below minTerm.
func findLeader(nodes []Node, minTerm uint64) int {
	best := -1
	for i, n := range nodes {
		if !n.Primary || n.Suspect || n.Term < minTerm {
			continue
		}
		if best < 0 || n.supersedes(nodes[best]) {
			best = i
		}
	}
	return best
}

// supersedes reports whether n's claim to leadership beats other's, either by having a higher term
// or by being more recent within the same term.
func (n Node) supersedes(other Node) bool {
	if n.Term != other.Term {
		return n.Term > other.Term
	}
	return n.claim > other.claim
}

// IsFrozenAndReplaced reports whether be's checks are timing out and the leader is another backend that
// was promoted after t, when be was still the leader. Any other claim proves nothing: it also wins while a
// single-threaded leader is too busy to answer its checks.
func (v *View) IsFrozenAndReplaced(be *Backend, t time.Time) bool {
	i := slices.IndexFunc(v.Nodes, func(n Node) bool { return n.Backend == be })
	if i < 0 || v.LeaderIndex < 0 || v.LeaderIndex == i {
		return false
	}
	return v.Nodes[i].TimedOut() && v.Nodes[v.LeaderIndex].promotedAt.After(t)
}
