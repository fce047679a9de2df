package routing

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"go.uber.org/zap"
)

// Other services have no terms. For Redis, see proof.go. Otherwise, if two backends claim to be the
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

// A claimArbiter decides for any service other than dengine.
type claimArbiter struct {
	*roster
	order claimOrder

	// mayHaveOldRole is set for a backend that has been the primary or may have restarted since it was last
	// seen following.
	mayHaveOldRole perBackend[bool]

	standIns standIns
	redis    redisGroup

	contestedSince  time.Time // when several backends began to claim the lead; zero if they don't
	warnedContested bool      // that has been logged
}

func newClaimArbiter(r *roster) *claimArbiter {
	return &claimArbiter{
		roster:         r,
		order:          newClaimOrder(),
		mayHaveOldRole: make(perBackend[bool]),
		redis:          redisGroup{roster: r, servers: make(perBackend[redisServer])},
		standIns:       standIns{replicas: make(perBackend[standInState])},
	}
}

func (*claimArbiter) upkeep() upkeep { return upkeep{} }

func (*claimArbiter) reloaded(Config) {}

func (a *claimArbiter) unwatched(be *Backend) { delete(a.standIns.replicas, be) }

func (a *claimArbiter) afterReport(time.Time) selection { return selection{want: a.addresses()} }

func (a *claimArbiter) afterReconfiguring([]Address) selection { return selection{want: a.configured} }

func (a *claimArbiter) probed(p probe, result probeResult, now time.Time) bool {
	// A replica that cannot stand in yet may be the new leader.
	return !a.standIns.record(p.backend, result.err, a.cfg.Checks.Interval, now)
}

func (a *claimArbiter) observe(be *Backend, o healthcheck.Observation, now time.Time) bool {
	a.redis.observe(be, o, now) // even a repeated answer can show that a replica has missed no promotion

	last := be.observation
	if be.suspect == nil && reflect.DeepEqual(o, last) {
		// With 200 backends, deciding after every check would use most of a CPU core. But it matters when
		// a rival answers; see warnContested and markStranded.
		isRival := o.Report.Primary && !a.contestedSince.IsZero()
		return isRival && (!a.warnedContested || a.cfg.Checks.StandInPath != "")
	}

	if last.Report.Primary && !o.Report.Primary {
		clear(a.standIns.replicas) // they may have passed thanks to this leader
	}
	a.order.observe(be, o, now)

	wentDown := last.Status == healthcheck.Up && !o.Status.ShowsRole() // a replica fails its check when it loses its primary

	// Redis has no role while it loads its data. Nor has a follower, unless a pattern identifies those.
	checks := a.cfg.Checks
	mayBeLoading := o.Status == healthcheck.NoRole && checks.PrimarySend != "" && len(checks.ReplicaMatch) > 0
	appearedAsPrimary := (o.Report.Primary || mayBeLoading) && !last.Status.ShowsRole()
	switch {
	case o.Report.Following:
		*a.mayHaveOldRole.of(be) = false
	case last.Report.Primary, wentDown, appearedAsPrimary:
		*a.mayHaveOldRole.of(be) = true
	}
	return true
}

// mustWait reports whether be's claim has to wait, because it may be an old role and another primary is
// passing its checks.
func (a *claimArbiter) mustWait(be *Backend) bool {
	isIncumbent := func(be *Backend) bool { return be.observation.Report.Primary && a.order.claims.of(be).number != 0 }
	return *a.mayHaveOldRole.of(be) && slices.ContainsFunc(a.backends, isIncumbent)
}

func (a *claimArbiter) decide(old *View, now time.Time) (d decision) {
	a.mayHaveOldRole.keep(a.backends)
	a.order.grant(a.roster, a.mustWait)

	nodes := make([]Node, len(a.backends))
	for i, be := range a.backends {
		nodes[i] = a.standIns.explain(a.order.stamp(be.snapshot(be.observation.Report)))
	}
	if a.redis.refresh(now) {
		a.contestedSince = time.Time{} // the losers' states say what to do
		a.redis.decide(&d, nodes, old, now)
	} else {
		a.decideByOrder(&d, nodes, old, now)
	}

	d.view.SendsText = a.cfg.Checks.PrimarySend != ""
	holdForFirstReplica(&d, now)
	return d
}

// decideByOrder sets d's View, in which the latest claim wins.
func (a *claimArbiter) decideByOrder(d *decision, nodes []Node, old *View, now time.Time) {
	leader := findLeader(nodes, 0)
	a.order.markDeposed(nodes, leader, 0)
	d.view = newView(nodes, leadership{index: leader}, old, now)

	if a.cfg.Checks.StandInPath == "" {
		markFormerPrimaries(d.view)
	} else {
		a.standIns.choose(d, old, now)
		a.markStranded(d, now)
	}
	a.warnContested(d, now)
}

// markFormerPrimaries closes the writers of each backend that is definitely not the primary, because it has
// said so or has been superseded. A backend that is merely unresponsive may still be the primary.
func markFormerPrimaries(v *View) {
	v.closeRemoved = NotPrimary
	for i, n := range v.Nodes {
		if n.claim == 0 || (v.LeaderIndex >= 0 && v.Nodes[v.LeaderIndex].supersedes(n)) {
			v.Nodes[i].closeWriters = NotPrimary
		}
	}
}

// firstReplicaTime is how long a new leader's first replica may take to connect. Redis needs about a second.
const firstReplicaTime = 3 * time.Second

// holdForFirstReplica holds new writers while a new leader would reject writes, but will probably accept
// them soon. If no replica turns up, clients get to see its errors, and can still read.
func holdForFirstReplica(d *decision, now time.Time) {
	v := d.view
	lacksReplicas := v.LeaderIndex >= 0 && v.Leader().observation.Evidence.LacksReplicas
	v.HoldsWriters = lacksReplicas && !d.reached(v.LeaderSince.Add(firstReplicaTime), now)
}

// warnContested logs a single warning if several backends claim to be the leader for longer than a
// switchover should take.
func (a *claimArbiter) warnContested(d *decision, now time.Time) {
	claimants := slices.DeleteFunc(slices.Clone(a.backends), func(be *Backend) bool { return !be.observation.Report.Primary })
	if len(claimants) < 2 {
		a.contestedSince, a.warnedContested = time.Time{}, false
		return
	}
	if a.contestedSince.IsZero() {
		a.contestedSince = now
	}
	if a.warnedContested || !d.reached(a.contestedSince.Add(logDelay), now) {
		return
	}

	// A frozen leader's last claim stands until its checks time out, so only newer ones count.
	claimants = slices.DeleteFunc(claimants, func(be *Backend) bool { return !be.answeredSince(a.contestedSince) })
	if len(claimants) < 2 {
		return
	}

	a.warnedContested = true
	if a.cfg.Checks.PrimarySend != "" {
		d.notices.add(zap.WarnLevel, "several backends claim to be the leader: check that no follower's reply matches "+
			"primary-match, and that no former leader has restarted with its old role")
		return
	}
	d.notices.add(zap.WarnLevel, "several backends claim to be the leader: followers must answer the primary path with 503, "+
		"so check that no catch-all route serves it and that no former leader has restarted with its old role; "+
		"if only the response body identifies the leader, set --primary-match to a pattern that no follower matches",
		zap.String("path", cmp.Or(a.cfg.Checks.PrimaryPath, healthcheck.PathPrimary)))
}
