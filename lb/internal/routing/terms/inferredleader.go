package terms

import (
	"slices"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// latestFollowerReport returns the index of the highest-term report from a node that is following a
// leader, or -1 if there is none. Such a node has heard from its leader recently.
func latestFollowerReport(reports []nodeReport) int {
	newest := -1
	for i, nr := range reports {
		followsLeader := nr.report.Following && nr.report.Leader.ID != ""
		if followsLeader && (newest < 0 || nr.report.Term > reports[newest].report.Term) {
			newest = i
		}
	}
	return newest
}

// inferLeader handles a leader whose health port is not responding. It marks the node as the leader
// anyway if the followers report it as such and its HTTP port is responding.
func (a *Arbiter) inferLeader(d *arbiter.Decision, nodes []arbiter.Node) {
	reports := a.servedReports()
	newest := latestFollowerReport(reports)
	if newest < 0 {
		return
	}

	report := reports[newest].report
	m := slices.IndexFunc(report.Members, func(m healthcheck.Member) bool { return m.ID == report.Leader.ID })
	if m < 0 {
		return
	}

	leader := memberAddress(report.Members[m], a.Configured, reports, a.aliases)
	i := slices.IndexFunc(a.Backends, func(be arbiter.Backend) bool { return be.Address().SameAs(leader) })
	if i < 0 || a.Backends[i].Observation().Err == nil {
		return // the node has reported for itself, or has not been checked yet
	}
	if a.Backends[i].IsPortDown() {
		d.Probes = append(d.Probes, arbiter.Probe{Backend: a.Backends[i], Kind: arbiter.ProbePort})
		return
	}

	n := &nodes[i]
	n.Primary = true
	n.Deduplicates = report.Deduplicates
	n.Role = healthcheck.RoleLeader
	n.Term = report.Term
	n.Cluster = report.Cluster
	n.Routes = report.Routes
	n.Reason += "; it still receives writes because its followers report it as the leader"
}
