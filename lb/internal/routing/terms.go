package routing

import (
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/security/access"
	"go.uber.org/zap"
)

// A termArbiter decides for dengine nodes. The leader is the primary with the highest term in the served
// cluster (cluster.go). The nodes also tell it about members (members.go) and about a leader that we
// cannot check (inferredleader.go), and must show that they check tokens (tokens.go).
type termArbiter struct {
	*roster
	order   claimOrder
	streams streamJudge

	served   clusterChoice  // the cluster that receives requests
	clusters []clusterState // every cluster seen in the latest reports

	aliases         map[string]memberAlias // keyed by the configured HTTP address
	warnedNoAddress map[string]bool        // members that warnNoAddress has logged

	tokens     *access.Tokens
	protection perBackend[protectionProbe]
}

func newTermArbiter(r *roster) *termArbiter {
	return &termArbiter{
		roster:          r,
		order:           newClaimOrder(),
		streams:         streamJudge{make(perBackend[contact])},
		aliases:         make(map[string]memberAlias),
		warnedNoAddress: make(map[string]bool),
		tokens:          r.cfg.Tokens,
		protection:      make(perBackend[protectionProbe]),
	}
}

func (*termArbiter) upkeep() upkeep {
	return upkeep{sendsRequests: true, pollsIdlePort: true, resetsLost: true}
}

func (*termArbiter) unwatched(*Backend) {}

func (a *termArbiter) reloaded(before Config) {
	if !slices.Equal(before.Backends, a.cfg.Backends) {
		a.served.final = false // the new backends may belong to a different cluster
	}
}

func (a *termArbiter) observe(be *Backend, o healthcheck.Observation, now time.Time) bool {
	a.order.observe(be, o, now)
	a.streams.observe(be, o)
	return true
}

// afterReport re-evaluates which cluster to serve, and then its members.
func (a *termArbiter) afterReport(now time.Time) selection {
	reports := a.nodeReports()
	before := a.served.id
	a.clusters = groupByCluster(reports)
	a.served = a.served.next(a.configured, reports, a.clusters, now.Sub(a.started) >= startupWait)
	if a.served.id == before {
		return a.discover(a.addresses(), nil)
	}

	var out notices
	fields := []zap.Field{zap.String("cluster", a.served.id)}
	if len(a.served.ancestors) > 0 {
		fields = append(fields, zap.Strings("data_from", a.served.ancestors))
	}
	if before == "" {
		out.add(zap.InfoLevel, "selected a cluster to serve", fields...)
		return a.discover(a.addresses(), out)
	}

	out.add(zap.WarnLevel, "switched to another cluster", append(fields, zap.String("before", before))...)
	clear(a.aliases)
	want := slices.Clone(a.configured)
	for _, addr := range a.addresses() {
		want = appendBackend(want, addr)
	}
	return selection{want: want, newCluster: true, notices: out}
}

// afterReconfiguring keeps the backends that were discovered.
func (a *termArbiter) afterReconfiguring(before []Address) selection {
	want := slices.Clone(a.configured)
	for _, addr := range a.addresses() {
		if !slices.Contains(before, addr) && a.cfg.Discover {
			want = appendBackend(want, addr)
		} else if !slices.Contains(a.configured, addr) && !a.aliases[addr.HTTP].listed {
			delete(a.aliases, addr.HTTP) // the name may now resolve to a different node
		}
	}
	return a.discover(want, nil)
}

func (a *termArbiter) decide(old *View, now time.Time) (d decision) {
	a.order.grant(a.roster, func(*Backend) bool { return false })
	nodes := make([]Node, len(a.backends))
	for i, be := range a.backends {
		nodes[i] = a.order.stamp(be.snapshot(a.served.filterReport(be.observation.Report)))
	}
	a.inferLeader(&d, nodes)
	nodes = slices.DeleteFunc(nodes, a.discoveryOnly)
	a.excludeUnprotected(&d, nodes, now)

	d.view = a.elect(nodes, old, now)
	d.view.IsDengine = true
	d.view.Cluster = a.served.id
	d.view.ReplacedReason, d.view.Doubt = a.served.explainAbsence(a.addresses(), a.nodeReports(), a.clusters)
	a.streams.decide(&d, now)
	return d
}

// elect chooses the leader among nodes, and returns the View that follows old.
func (a *termArbiter) elect(nodes []Node, old *View, now time.Time) *View {
	// Ignore leaders from before old.Term, but only while a backend that has reached that term is
	// up. Otherwise the cluster may have started over with lower terms.
	var leader leadership
	if old != nil && slices.ContainsFunc(nodes, func(n Node) bool { return n.Up && n.Term >= old.Term }) {
		leader.term = old.Term
	}
	leader.index = findLeader(nodes, leader.term)

	// Prefer the winner of a more recent election, even if it is not the primary yet.
	i := findPendingLeader(nodes, old)
	if i >= 0 && (leader.index < 0 || nodes[i].Term > nodes[leader.index].Term) {
		leader.index, leader.pending = i, true
	}

	if leader.index >= 0 {
		leader.term = nodes[leader.index].Term
	}
	a.order.markDeposed(nodes, leader.index, leader.term)
	return newView(nodes, leader, old, now)
}

// findPendingLeader returns the index of a newly elected leader that has not yet committed the
// first entry of its term, or -1 if there is none. Such a leader does not report itself as the
// primary yet. We can still send it numbered writes, because they are appended to the log after
// that entry.
func findPendingLeader(nodes []Node, old *View) int {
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
func (a *termArbiter) nodeReports() (out []nodeReport) {
	for _, be := range a.backends {
		if be.observation.Status != healthcheck.Unchecked {
			out = append(out, nodeReport{be.Address, be.observation.Report})
		}
	}
	return out
}

// servedReports is like nodeReports but includes only nodes in the served cluster.
func (a *termArbiter) servedReports() []nodeReport {
	return slices.DeleteFunc(a.nodeReports(), func(nr nodeReport) bool { return nr.report.Cluster != a.served.id })
}
