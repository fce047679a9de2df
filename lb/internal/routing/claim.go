package routing

import (
	"errors"
	"slices"

	"github.com/dengine/dengine/healthcheck"
)

// Other services have no terms, so the order of their claims decides between two primaries. The later
// claim usually comes from a promotion, but it can also come from a server that has restarted with a
// role that it no longer has. DESIGN.md explains how we tell the two apart.

// updateClaim updates the backend's claim state for a new observation, which has not been stored yet.
// Registry.mu must be held.
func (be *Backend) updateClaim(o healthcheck.Observation) {
	if !o.Report.Primary && reportsRole(o) {
		be.claim = 0
	}

	last := be.observation
	wentDown := last.Up && !reportsRole(o) // a replica fails its check when it loses its primary
	appearedAsPrimary := o.Report.Primary && !reportsRole(last)
	switch {
	case o.Report.Following:
		be.mayHaveOldRole = false
	case last.Report.Primary, wentDown, appearedAsPrimary:
		be.mayHaveOldRole = true
	}
}

// reportsRole reports whether the backend said which role it has, even if it has none.
func reportsRole(o healthcheck.Observation) bool {
	return o.Up || errors.As(o.Err, new(healthcheck.NoRoleError))
}

// grantClaims assigns a claim to each primary that lacks one. A backend that may be reporting an old
// role has to wait until no other primary is passing its checks. r.mu must be held.
func (r *Registry) grantClaims() {
	isIncumbent := func(be *Backend) bool { return be.observation.Report.Primary && be.claim != 0 }
	for _, be := range r.backends {
		if !be.observation.Report.Primary || be.claim != 0 {
			continue
		}
		if be.mayHaveOldRole && !r.cfg.Checks.IsDengine() && slices.ContainsFunc(r.backends, isIncumbent) {
			continue
		}

		r.claims++
		be.claim = r.claims
	}
}
