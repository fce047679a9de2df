package arbiter

import (
	"fmt"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// An Order numbers the backends' claims to be the primary, to break ties within a term. Other services
// have no terms, so it may be all that we have.
type Order struct {
	claims PerBackend[claim]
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

// NewOrder returns an Order without any claims.
func NewOrder() Order { return Order{claims: make(PerBackend[claim])} }

// Observe is like Arbiter.Observe.
func (c *Order) Observe(be Backend, o healthcheck.Observation, now time.Time) {
	last := be.Observation()
	switch {
	case !o.Report.Primary && o.Status.ShowsRole():
		*c.claims.Of(be) = claim{}
		c.hasRoles = true
	case o.Report.Primary && !last.Report.Primary && last.Status.ShowsRole():
		c.claims.Of(be).promotedAt = now
	}
}

// Grant numbers the claim of each primary that has no number yet, unless mustWait holds it back.
func (c *Order) Grant(r *Roster, mustWait func(Backend) bool) {
	c.claims.Keep(r.Backends)
	if len(c.claims) == 0 {
		c.hasRoles = false // every backend is new
	}
	if r.Checks.ReplicaPath == "" || r.Checks.PrimarySend != "" {
		c.hasRoles = true
	}

	for _, be := range r.Backends {
		if claim := c.claims.Of(be); be.Observation().Report.Primary && claim.number == 0 && !mustWait(be) {
			c.latest++
			claim.number = c.latest
		}
	}
}

// HasClaim reports whether be has a claim that has been granted.
func (c *Order) HasClaim(be Backend) bool { return c.claims.Of(be).number != 0 }

// Stamp returns n with its backend's claim.
func (c *Order) Stamp(n Node) Node {
	claim := c.claims.Of(n.Backend)
	n.Claim, n.PromotedAt = claim.number, claim.promotedAt
	return n
}

// MarkDeposed marks the nodes that still claim to be the leader although they have been superseded. That
// happens when one is hung, is partitioned from the others or has restarted with its old role. leader is
// an index or -1, and term is the highest leader term so far.
func (c *Order) MarkDeposed(nodes []Node, leader int, term uint64) {
	for i, n := range nodes {
		switch {
		case !n.Primary:
		case n.Term < term:
			nodes[i].Deposed = fmt.Sprintf("it claims to be the leader in term %d, but another backend is the leader in term %d",
				n.Term, term)
		case c.hasRoles && leader >= 0 && nodes[leader].Supersedes(n):
			nodes[i].Deposed = "it claims to be the leader, but " + nodes[leader].Name() + " has superseded it"
		}
	}
}

// FindLeader returns the index of the primary with the highest term, or -1 if there is none. It
// ignores suspect nodes and terms below minTerm.
func FindLeader(nodes []Node, minTerm uint64) int {
	best := -1
	for i, n := range nodes {
		if !n.Primary || n.Suspect || n.Term < minTerm {
			continue
		}
		if best < 0 || n.Supersedes(nodes[best]) {
			best = i
		}
	}
	return best
}

// Supersedes reports whether n's claim to leadership beats other's, either by having a higher term
// or by being more recent within the same term.
func (n Node) Supersedes(other Node) bool {
	if n.Term != other.Term {
		return n.Term > other.Term
	}
	return n.Claim > other.Claim
}
