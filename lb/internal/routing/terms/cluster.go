package terms

import (
	"cmp"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// The rules in this file are explained under "Choosing which cluster to serve" in
// docs/internals/balancer.md.

// startupWait is how long the balancer waits at startup to hear from a majority of its backends.
// After that, it chooses among the clusters that have responded.
const startupWait = time.Second

// A nodeReport pairs a backend's address with its health report. The report is empty if the backend
// is failing its checks.
type nodeReport struct {
	address arbiter.Address
	report  healthcheck.Report
}

// hasLeader reports whether the node is either the leader or following one.
func (r nodeReport) hasLeader() bool { return r.report.Primary || r.report.Following }

// listsMember reports whether the node has a leader and includes addr in its member list.
func (r nodeReport) listsMember(addr arbiter.Address) bool {
	return r.hasLeader() && slices.ContainsFunc(r.report.Members, func(m healthcheck.Member) bool {
		return addr.SameAs(arbiter.Address{HTTP: m.HTTP, Health: m.Health})
	})
}

// clusterState combines the reports from all of a cluster's nodes.
type clusterState struct {
	id         string
	hasLeader  bool
	origin     string   // see healthcheck.Report.Origin
	generation uint64   // see healthcheck.Report.Generation
	ancestors  []string // clusters that its data came from, most recent first
	successor  string   // ID of the successor that one of its nodes has verified, if any
	nodes      []string // Raft addresses of the nodes that sent a report
	members    []string // Raft addresses of all members listed in the reports
}

// groupByCluster combines reports by cluster. The result is in order of first appearance.
func groupByCluster(reports []nodeReport) (clusters []clusterState) {
	for _, nr := range reports {
		r := nr.report
		if r.Cluster == "" {
			continue
		}

		c := findCluster(clusters, r.Cluster)
		if c == nil {
			clusters = append(clusters, clusterState{id: r.Cluster, origin: r.Origin(), generation: r.Generation, ancestors: r.After})
			c = &clusters[len(clusters)-1]
		}

		c.hasLeader = c.hasLeader || nr.hasLeader()
		c.successor = cmp.Or(c.successor, r.SucceededBy)
		for _, m := range r.Members {
			c.members = append(c.members, m.Raft)
			if m.ID == r.ID {
				c.nodes = append(c.nodes, m.Raft)
			}
		}
	}
	return clusters
}

// findCluster returns the cluster with the given ID, or nil if there is none.
func findCluster(clusters []clusterState, id string) *clusterState {
	for i := range clusters {
		if clusters[i].id == id {
			return &clusters[i]
		}
	}
	return nil
}

// succeeds reports whether c is the successor of old, meaning that it is a later generation with
// the same origin and has a node at the address of one of old's members. The old nodes apply the
// same rule to fence themselves when they discover that node.
func (c clusterState) succeeds(old clusterState) bool {
	verified := c.id != "" && c.id == old.successor
	sharesAddress := slices.ContainsFunc(c.nodes, func(addr string) bool {
		return slices.Contains(old.members, addr)
	})
	newer := c.origin == old.origin && c.generation > old.generation
	return verified || (newer && sharesAddress)
}

// majorityPresent reports whether a majority of c's members report to the balancer.
func (c clusterState) majorityPresent() bool {
	return countDistinct(c.nodes) > countDistinct(c.members)/2
}

func countDistinct(addrs []string) int {
	return len(slices.Compact(slices.Sorted(slices.Values(addrs))))
}

// isStray reports whether c, an apparent successor of served, may instead be a separate deployment
// that was restored from a backup and has picked up a member's address, as pods do. served is nil if
// none of its nodes respond. started means that startupWait has elapsed.
func (c clusterState) isStray(served *clusterState, started bool) bool {
	if served == nil || served.successor != "" {
		return false
	}
	if !c.majorityPresent() {
		// Counting the nodes keeps the served cluster protected during an election.
		return served.hasLeader || served.majorityPresent()
	}

	// A one-node cluster is also what a real recovery looks like. Trust it at startup, or restarting
	// a balancer would send it back to the old nodes.
	return started && served.hasLeader && countDistinct(c.nodes) == 1
}

// isCopyOf reports whether c was created from old's data at different addresses, for example to
// test a backup.
func (c clusterState) isCopyOf(old clusterState) bool {
	return slices.Contains(c.ancestors, old.id) && !c.succeeds(old)
}

// clusterChoice identifies the cluster that the balancer serves. Nodes in other clusters do not
// receive requests.
type clusterChoice struct {
	// clusterState is the chosen cluster's last known state. Its id is empty if no cluster has been
	// chosen, which is always the case for services other than dengine.
	clusterState

	// final is set once a majority of the configured backends have confirmed the choice. After
	// that, the balancer never switches to an unrelated cluster.
	final bool
}

// next returns the cluster to serve in light of the latest reports from all backends. clusters must
// be the result of groupByCluster(reports), and started indicates that startupWait has elapsed.
func (ch clusterChoice) next(configured []arbiter.Address, reports []nodeReport, clusters []clusterState, started bool) clusterChoice {
	// A node that has only just joined lists no members, and we need them to recognise a successor.
	if c := findCluster(clusters, ch.id); c != nil && len(c.members) > 0 {
		ch.clusterState = *c
	}

	if !ch.final {
		id, certain := majorityCluster(configured, reports)
		c := findCluster(clusters, id)
		mustChoose := started && ch.id == ""
		if c != nil && (certain || mustChoose) {
			// Never go back to a predecessor. Its nodes may still be in the majority, but their
			// data is stale.
			if !ch.succeeds(*c) {
				ch.clusterState = *c
			}
			ch.final = certain
		}
	}

	// Move from a cluster to its successor, or from a copy to its original, taking at most one step
	// per cluster.
	for range clusters {
		served := findCluster(clusters, ch.id)
		i := slices.IndexFunc(clusters, func(c clusterState) bool {
			isLiveOriginal := c.hasLeader && ch.isCopyOf(c)
			isSuccessor := c.succeeds(ch.clusterState) && !c.isStray(served, started)
			return isSuccessor || isLiveOriginal
		})
		if i < 0 {
			break
		}
		ch.clusterState = clusters[i]
	}

	return ch
}

// majorityCluster returns the cluster that the largest number of backends belong to, using their
// order to break ties. certain is true if further reports cannot change the result. A backend that
// is failing its checks counts towards a cluster that lists it as a member, provided that cluster
// has a leader.
func majorityCluster(backends []arbiter.Address, reports []nodeReport) (id string, certain bool) {
	counts := make(map[string]int)
	known := 0
	for _, be := range backends {
		i := slices.IndexFunc(reports, func(nr nodeReport) bool { return nr.address.SameAs(be) })
		if i >= 0 && reports[i].report.Cluster == "" {
			i = slices.IndexFunc(reports, func(nr nodeReport) bool { return nr.listsMember(be) })
		}
		if i < 0 || reports[i].report.Cluster == "" {
			continue
		}

		cluster := reports[i].report.Cluster
		known++
		counts[cluster]++
		if counts[cluster] > counts[id] {
			id = cluster
		}
	}

	return id, counts[id] > len(backends)/2 || known == len(backends)
}

// explainAbsence returns Routing.ReplacedReason or Routing.Doubt if the backends belong to another cluster than
// the chosen one. Its predecessor only raises a doubt, because the chosen one may merely be restarting.
func (ch clusterChoice) explainAbsence(backends []arbiter.Address, reports []nodeReport, clusters []clusterState) (replaced, doubt string) {
	if ch.id == "" || findCluster(clusters, ch.id) != nil {
		return "", ""
	}

	id, certain := majorityCluster(backends, reports)
	c := findCluster(clusters, id)
	if !certain || c == nil || !c.hasLeader {
		return "", ""
	}

	if ch.succeeds(*c) {
		return "", "the backends now belong to cluster " + id + ", which cluster " + ch.id + " was recovered or restored to replace" +
			"; start the nodes of " + ch.id + ", or restart the balancer if their log says that they gave way to " + id
	}
	return "the backends now belong to cluster " + id + ", which is not a successor of cluster " + ch.id +
		"; start the nodes of " + ch.id + " with their data directories, or restart the balancer to serve " + id, ""
}

// filterReport returns r unchanged unless the node belongs to a cluster that must not receive
// requests. In that case it returns a report that marks the node as not ready and explains why.
func (ch clusterChoice) filterReport(r healthcheck.Report) healthcheck.Report {
	reason := "it belongs to cluster " + r.Cluster + ", but this balancer serves cluster " + ch.id
	switch {
	case r.SucceededBy != "":
		reason = "cluster " + r.SucceededBy + " has succeeded its cluster " + r.Cluster +
			`; it may have the only copy of some writes, so save them with "dengine-node backup --stale --format json --out FILE" ` +
			`before you move its data aside. To reapply them, see "Finding lost writes" in docs/operating/fences.md`
	case r.Cluster == "" || r.Cluster == ch.id:
		return r
	case ch.id == "":
		reason = "it belongs to cluster " + r.Cluster + ", and the balancer has not yet chosen a cluster to serve"
	}

	return healthcheck.Report{ID: r.ID, Cluster: r.Cluster, Role: healthcheck.RoleStopped, Reason: reason}
}
