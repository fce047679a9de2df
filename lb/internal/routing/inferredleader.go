package routing

import (
	"slices"

	"github.com/dengine/dengine/healthcheck"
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
func (a *termArbiter) inferLeader(d *decision, nodes []Node) {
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

	leader := memberAddress(report.Members[m], a.configured, reports, a.aliases)
	i := slices.IndexFunc(a.backends, func(be *Backend) bool { return be.sameAs(leader) })
	if i < 0 || a.backends[i].observation.Err == nil {
		return // the node has reported for itself, or has not been checked yet
	}
	if a.backends[i].port.err != nil {
		d.probes = append(d.probes, probe{backend: a.backends[i], kind: probePort})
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
