// Package terms is the arbiter for dengine nodes. The leader is the primary with the highest term in the served
// cluster (cluster.go). The nodes also tell it about members (members.go) and about a leader that we
// cannot check (inferredleader.go), and must show that they check tokens (tokens.go).
package terms

import (
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"go.uber.org/zap"
)

// An Arbiter decides for dengine nodes.
type Arbiter struct {
	arbiter.Roster
	order   arbiter.Order
	streams streamJudge

	served   clusterChoice  // the cluster that receives requests
	clusters []clusterState // every cluster seen in the latest reports

	aliases         map[string]memberAlias // keyed by the configured HTTP address
	warnedNoAddress map[string]bool        // members that warnNoAddress has logged

	protection arbiter.PerBackend[protectionProbe]
}

// New returns an Arbiter that knows nothing yet.
func New() *Arbiter {
	return &Arbiter{
		order:           arbiter.NewOrder(),
		streams:         streamJudge{make(arbiter.PerBackend[contact])},
		aliases:         make(map[string]memberAlias),
		warnedNoAddress: make(map[string]bool),
		protection:      make(arbiter.PerBackend[protectionProbe]),
	}
}

// Upkeep implements arbiter.Arbiter.
func (*Arbiter) Upkeep() arbiter.Upkeep {
	return arbiter.Upkeep{SendsRequests: true, PollsIdlePort: true, ResetsLost: true}
}

// Unwatched implements arbiter.Arbiter.
func (*Arbiter) Unwatched(arbiter.Backend) {}

// Update implements arbiter.Arbiter.
func (a *Arbiter) Update(r arbiter.Roster) {
	if !slices.Equal(a.Listed, r.Listed) {
		a.served.final = false // the new backends may belong to a different cluster
	}
	a.Roster = r
}

// Observe implements arbiter.Arbiter.
func (a *Arbiter) Observe(be arbiter.Backend, o healthcheck.Observation, now time.Time) bool {
	a.order.Observe(be, o, now)
	a.streams.observe(be, o)
	return true
}

// AfterReport re-evaluates which cluster to serve, and then its members.
func (a *Arbiter) AfterReport(now time.Time) arbiter.Selection {
	reports := a.nodeReports()
	before := a.served.id
	a.clusters = groupByCluster(reports)
	a.served = a.served.next(a.Configured, reports, a.clusters, now.Sub(a.Started) >= startupWait)
	if a.served.id == before {
		return a.discover(a.Addresses(), nil)
	}

	var out arbiter.Notices
	fields := []zap.Field{zap.String("cluster", a.served.id)}
	if len(a.served.ancestors) > 0 {
		fields = append(fields, zap.Strings("data_from", a.served.ancestors))
	}
	if before == "" {
		out.Add(zap.InfoLevel, "selected a cluster to serve", fields...)
		return a.discover(a.Addresses(), out)
	}

	out.Add(zap.WarnLevel, "switched to another cluster", append(fields, zap.String("before", before))...)
	clear(a.aliases)
	want := slices.Clone(a.Configured)
	for _, addr := range a.Addresses() {
		want = appendBackend(want, addr)
	}
	return arbiter.Selection{Want: want, NewCluster: true, Notices: out}
}

// AfterReconfiguring keeps the backends that were discovered.
func (a *Arbiter) AfterReconfiguring(before []arbiter.Address) arbiter.Selection {
	want := slices.Clone(a.Configured)
	for _, addr := range a.Addresses() {
		if !slices.Contains(before, addr) && a.Discovers {
			want = appendBackend(want, addr)
		} else if !slices.Contains(a.Configured, addr) && !a.aliases[addr.HTTP].listed {
			delete(a.aliases, addr.HTTP) // the name may now resolve to a different node
		}
	}
	return a.discover(want, nil)
}

// Decide implements arbiter.Arbiter.
func (a *Arbiter) Decide(old *arbiter.Decision, now time.Time) *arbiter.Decision {
	a.order.Grant(&a.Roster, func(arbiter.Backend) bool { return false })
	nodes := make([]arbiter.Node, len(a.Backends))
	for i, be := range a.Backends {
		nodes[i] = a.order.Stamp(be.Node(a.served.filterReport(be.Observation().Report)))
	}

	d := new(arbiter.Decision)
	a.inferLeader(d, nodes)
	nodes = slices.DeleteFunc(nodes, a.discoveryOnly)
	a.excludeUnprotected(d, nodes, now)

	a.elect(d, nodes, old, now)
	d.Cluster = a.served.id
	d.ReplacedReason, d.Doubt = a.served.explainAbsence(a.Addresses(), a.nodeReports(), a.clusters)
	a.streams.decide(d, now)
	return d
}

// elect chooses the leader among nodes, and routes d accordingly.
func (a *Arbiter) elect(d *arbiter.Decision, nodes []arbiter.Node, old *arbiter.Decision, now time.Time) {
	// Ignore leaders from before old.Term, but only while a backend that has reached that term is
	// up. Otherwise the cluster may have started over with lower terms.
	var leader arbiter.Leadership
	if old != nil && slices.ContainsFunc(nodes, func(n arbiter.Node) bool { return n.Up && n.Term >= old.Term }) {
		leader.Term = old.Term
	}
	leader.Index = arbiter.FindLeader(nodes, leader.Term)

	// Prefer the winner of a more recent election, even if it is not the primary yet.
	i := findPendingLeader(nodes, old)
	if i >= 0 && (leader.Index < 0 || nodes[i].Term > nodes[leader.Index].Term) {
		leader.Index, leader.Pending = i, true
	}

	if leader.Index >= 0 {
		leader.Term = nodes[leader.Index].Term
	}
	a.order.MarkDeposed(nodes, leader.Index, leader.Term)
	d.Route(nodes, leader, old, now)
}

// findPendingLeader returns the index of a newly elected leader that has not yet committed the
// first entry of its term, or -1 if there is none. Such a leader does not report itself as the
// primary yet. We can still send it numbered writes, because they are appended to the log after
// that entry.
func findPendingLeader(nodes []arbiter.Node, old *arbiter.Decision) int {
	if old == nil || old.Term == 0 {
		return -1 // with no term to compare against, a deposed leader could look like a new one
	}

	best := -1
	for i, n := range nodes {
		wasPending := n.Term == old.Term && old.LeaderPending && n.Backend == old.Leader()
		isNew := n.Term > old.Term || wasPending
		elected := n.Up && !n.Suspect && !n.Primary && n.Deduplicates && n.Role == healthcheck.RoleLeader
		if isNew && elected && (best < 0 || n.Term > nodes[best].Term) {
			best = i
		}
	}
	return best
}

// nodeReports returns a report for every backend that has been checked.
func (a *Arbiter) nodeReports() (out []nodeReport) {
	for _, be := range a.Backends {
		if be.Observation().Status != healthcheck.Unchecked {
			out = append(out, nodeReport{be.Address(), be.Observation().Report})
		}
	}
	return out
}

// servedReports is like nodeReports but includes only nodes in the served cluster.
func (a *Arbiter) servedReports() []nodeReport {
	return slices.DeleteFunc(a.nodeReports(), func(nr nodeReport) bool { return nr.report.Cluster != a.served.id })
}
