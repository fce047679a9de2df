package routing

import (
	"context"
	"errors"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// Other services have no terms. If two backends claim to be the primary, the later claim wins,
// since it usually comes from a promotion. There are two exceptions, because writes to a former
// primary are discarded when it is demoted:
//
//   - An unresponsive backend keeps its old claim, so a former primary that resumes after a pause
//     does not win.
//   - A server can restart with a role that it no longer has, as Redis does until Sentinel demotes
//     it. A backend's claim therefore waits while another primary is passing its checks, if the
//     backend has been the primary or gone from up to unreachable since its replica path last
//     succeeded, or if it goes from unreachable to primary without having been a follower. Without a
//     replica path, a real second promotion looks the same, and takes effect only once the old primary
//     steps down or fails its checks.
//
// The loser receives no reads either, because it does not see the winner's writes. The exception is
// a service with a replica path whose backends have only ever claimed the lead, as with a catch-all
// route. None of them is known to be superseded, so they share the reads.

// updateClaim updates the backend's claim state for a new observation, which has not been stored yet.
// Registry.mu must be held.
func (be *Backend) updateClaim(o healthcheck.Observation, checks healthcheck.Checks) {
	if !o.Report.Primary && reportsRole(o) {
		be.claim = 0
		be.promotedAt = time.Time{}
		be.hasRoles = true
	}

	last := be.observation
	if o.Report.Primary && !last.Report.Primary && reportsRole(last) {
		be.promotedAt = time.Now()
	}

	wentDown := last.Up && !reportsRole(o) // a replica fails its check when it loses its primary

	// Redis has no role while it loads its data. Nor has a follower, unless a pattern identifies those.
	mayBeLoading := !o.Up && reportsRole(o) && checks.PrimarySend != "" && len(checks.ReplicaMatch) > 0
	appearedAsPrimary := (o.Report.Primary || mayBeLoading) && !reportsRole(last)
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

// IsFrozenAndReplaced reports whether be's checks are timing out and the leader is another backend that
// was promoted after t, when be was still the leader. Any other claim proves nothing: it also wins while a
// single-threaded leader is too busy to answer its checks.
func (v *View) IsFrozenAndReplaced(be *Backend, t time.Time) bool {
	i := slices.IndexFunc(v.Nodes, func(n Node) bool { return n.Backend == be })
	if i < 0 || v.LeaderIndex < 0 || v.LeaderIndex == i {
		return false
	}
	return v.Nodes[i].timedOut && v.Nodes[v.LeaderIndex].promotedAt.After(t)
}

// isTimeout reports whether a check failed because the backend, or its whole host, was silent. A server
// that is shutting down gracefully refuses or resets its checks instead.
func isTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) ||
		errors.Is(err, syscall.EHOSTUNREACH)
}

// hasRoles reports whether a backend that loses to another's claim must be kept from reads. That is so unless
// followers may serve reads and every backend has only ever claimed the lead, as with a catch-all route. Our
// choice of leader is then arbitrary, and no better informed than the others. r.mu must be held.
func (r *Registry) hasRoles() bool {
	if r.cfg.Checks.ReplicaPath == "" || r.cfg.Checks.PrimarySend != "" {
		return true
	}
	return slices.ContainsFunc(r.backends, func(be *Backend) bool { return be.hasRoles })
}

// grantClaims assigns a claim to each primary that lacks one. A backend that may be reporting an old
// role has to wait until no other primary is passing its checks. r.mu must be held.
func (r *Registry) grantClaims() {
	isIncumbent := func(be *Backend) bool { return be.observation.Report.Primary && be.claim != 0 }
	hasRoles := r.hasRoles()
	for _, be := range r.backends {
		be.hasRoles = hasRoles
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
