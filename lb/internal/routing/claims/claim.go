// Package claims is the arbiter for other services, which have no terms. If two backends claim to be the
// primary, the later claim wins, since it usually comes from a promotion. There are two exceptions,
// because writes to a former primary are discarded when it is demoted:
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
package claims

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"go.uber.org/zap"
)

// An Arbiter decides for any service other than dengine.
type Arbiter struct {
	arbiter.Roster
	order arbiter.Order

	// mayHaveOldRole is set for a backend that has been the primary or may have restarted since it was last
	// seen following.
	mayHaveOldRole arbiter.PerBackend[bool]

	standIns standIns

	contestedSince  time.Time // when several backends began to claim the lead; zero if they don't
	warnedContested bool      // that has been logged
}

// New returns an Arbiter that knows nothing yet.
func New() *Arbiter {
	return &Arbiter{
		order:          arbiter.NewOrder(),
		mayHaveOldRole: make(arbiter.PerBackend[bool]),
		standIns:       standIns{replicas: make(arbiter.PerBackend[standInState])},
	}
}

// Upkeep implements arbiter.Arbiter.
func (*Arbiter) Upkeep() arbiter.Upkeep { return arbiter.Upkeep{} }

// Update implements arbiter.Arbiter.
func (a *Arbiter) Update(r arbiter.Roster) { a.Roster = r }

// Unwatched implements arbiter.Arbiter.
func (a *Arbiter) Unwatched(be arbiter.Backend) { delete(a.standIns.replicas, be) }

// AfterReport numbers a new claim at once, since the arbiter for Redis may ask for a decision much later.
func (a *Arbiter) AfterReport(time.Time) arbiter.Selection {
	a.grantClaims()
	return arbiter.Selection{Want: a.Addresses()}
}

// AfterReconfiguring implements arbiter.Arbiter.
func (a *Arbiter) AfterReconfiguring([]arbiter.Address) arbiter.Selection {
	return arbiter.Selection{Want: a.Configured}
}

// Probed implements arbiter.Arbiter.
func (a *Arbiter) Probed(p arbiter.Probe, result arbiter.ProbeResult, now time.Time) bool {
	// A replica that cannot stand in yet may be the new leader.
	return !a.standIns.record(p.Backend, result.Err, a.Checks.Interval, now)
}

// Observe implements arbiter.Arbiter.
func (a *Arbiter) Observe(be arbiter.Backend, o healthcheck.Observation, now time.Time) bool {
	last := be.Observation()
	if !be.IsSuspect() && reflect.DeepEqual(o, last) {
		// With 200 backends, deciding after every check would use most of a CPU core. But it matters when
		// a rival answers; see warnContested and findStranded.
		isRival := o.Report.Primary && !a.contestedSince.IsZero()
		return isRival && (!a.warnedContested || a.Checks.StandInPath != "")
	}

	if last.Report.Primary && !o.Report.Primary {
		clear(a.standIns.replicas) // they may have passed thanks to this leader
	}
	a.order.Observe(be, o, now)

	wentDown := last.Status == healthcheck.Up && !o.Status.ShowsRole() // a replica fails its check when it loses its primary

	// Redis has no role while it loads its data. Nor has a follower, unless a pattern identifies those.
	checks := a.Checks
	mayBeLoading := o.Status == healthcheck.NoRole && checks.PrimarySend != "" && len(checks.ReplicaMatch) > 0
	appearedAsPrimary := (o.Report.Primary || mayBeLoading) && !last.Status.ShowsRole()
	switch {
	case o.Report.Following:
		*a.mayHaveOldRole.Of(be) = false
	case last.Report.Primary, wentDown, appearedAsPrimary:
		*a.mayHaveOldRole.Of(be) = true
	}
	return true
}

// mustWait reports whether be's claim has to wait, because it may be an old role and another primary is
// passing its checks.
func (a *Arbiter) mustWait(be arbiter.Backend) bool {
	isIncumbent := func(be arbiter.Backend) bool { return be.Observation().Report.Primary && a.order.HasClaim(be) }
	return *a.mayHaveOldRole.Of(be) && slices.ContainsFunc(a.Backends, isIncumbent)
}

func (a *Arbiter) grantClaims() {
	a.mayHaveOldRole.Keep(a.Backends)
	a.order.Grant(&a.Roster, a.mustWait)
}

// Decide lets the latest claim win.
func (a *Arbiter) Decide(old *arbiter.Decision, now time.Time) *arbiter.Decision {
	a.grantClaims()
	nodes := make([]arbiter.Node, len(a.Backends))
	for i, be := range a.Backends {
		nodes[i] = a.standIns.explain(a.order.Stamp(be.Node(be.Observation().Report)))
	}

	leader := arbiter.FindLeader(nodes, 0)
	a.order.MarkDeposed(nodes, leader, 0)
	d := new(arbiter.Decision)
	d.Route(nodes, arbiter.Leadership{Index: leader}, old, now)

	if a.Checks.StandInPath == "" {
		findFormerPrimaries(d)
	} else {
		a.standIns.choose(d, old, now)
		a.findStranded(d, now)
	}
	a.warnContested(d, now)
	return d
}

// findFormerPrimaries reports each backend that is definitely not the primary, because it has said so or has
// been superseded. A backend that is merely unresponsive may still be the primary.
func findFormerPrimaries(d *arbiter.Decision) {
	d.SetTroubleOfRemoved(arbiter.Trouble{NotPrimary: true})
	for _, n := range d.Nodes {
		isSuperseded := d.LeaderIndex >= 0 && d.Nodes[d.LeaderIndex].Supersedes(n)
		d.SetTrouble(n.Backend, arbiter.Trouble{NotPrimary: n.Claim == 0 || isSuperseded})
	}
}

// maxSwitchoverTime is how long several backends may claim the lead without a warning.
const maxSwitchoverTime = 2 * time.Second

// warnContested logs a single warning if several backends claim to be the leader for longer than a
// switchover should take.
func (a *Arbiter) warnContested(d *arbiter.Decision, now time.Time) {
	claimants := slices.DeleteFunc(slices.Clone(a.Backends), func(be arbiter.Backend) bool { return !be.Observation().Report.Primary })
	if len(claimants) < 2 {
		a.contestedSince, a.warnedContested = time.Time{}, false
		return
	}
	if a.contestedSince.IsZero() {
		a.contestedSince = now
	}
	if a.warnedContested || !d.Reached(a.contestedSince.Add(maxSwitchoverTime), now) {
		return
	}

	// A frozen leader's last claim stands until its checks time out, so only newer ones count.
	claimants = slices.DeleteFunc(claimants, func(be arbiter.Backend) bool { return !be.AnsweredAt().After(a.contestedSince) })
	if len(claimants) < 2 {
		return
	}

	a.warnedContested = true
	if a.Checks.PrimarySend != "" {
		d.Notices.Add(zap.WarnLevel, "several backends claim to be the leader: check that no follower's reply matches "+
			"primary-match, and that no former leader has restarted with its old role")
		return
	}
	d.Notices.Add(zap.WarnLevel, "several backends claim to be the leader: followers must answer the primary path with 503, "+
		"so check that no catch-all route serves it and that no former leader has restarted with its old role; "+
		"if only the response body identifies the leader, set --primary-match to a pattern that no follower matches",
		zap.String("path", cmp.Or(a.Checks.PrimaryPath, healthcheck.PathPrimary)))
}
