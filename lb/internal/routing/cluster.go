package routing

import (
	"cmp"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// The rules in this file are explained under "Choosing which cluster to serve" in lb/DESIGN.md.

// startupWait is how long the balancer waits at startup to hear from a majority of its backends.
// After that, it chooses among the clusters that have responded.
const startWait = time.Second

// A nodeReport pairs a backend's address with its health report. The report is empty if the backend
// is failing its checks.
type nodeReport struct {
	address Address
	report  healthcheck.Report
}

// hasLeader reports whether the node is either the leader or following one.
func (r nodeReport) hasLeader() bool { return r.report.Primary || r.report.Following }

// listsMember reports whether the node has a leader and includes addr in its member list.
func (r nodeReport) lists(be Address) bool {
	return r.hasLeader() && slices.ContainsFunc(r.report.Members, func(m healthcheck.Member) bool {
		return be.sameAs(Address{HTTP: m.HTTP, Health: m.Health})
	})
}

// clusterState combines the reports from all of a cluster's nodes.
type clusterState struct {
	id         string
	hasLeader  bool
	origin     string   // see healthcheck.Report.Origin
	generation uint64   // see healthcheck.Report.Generation
	after      []string // clusters that its data came from, most recent first
	successor  string   // ID of the successor that one of its nodes has verified, if any
	nodes      []string // Raft addresses of the nodes that sent a report
	members    []string // Raft addresses of all members listed in the reports
}

// groupByCluster combines reports by cluster. The result is in order of first appearance.
func clustersOf(seen []nodeReport) (all []clusterState) {
	for _, s := range seen {
		r := s.report
		if r.Cluster == "" {
			continue
		}

		c := findCluster(all, r.Cluster)
		if c == nil {
			all = append(all, clusterState{id: r.Cluster, origin: r.Origin(), generation: r.Generation, after: r.After})
			c = &all[len(all)-1]
		}

		c.hasLeader = c.hasLeader || s.hasLeader()
		c.successor = cmp.Or(c.successor, r.SucceededBy)
		for _, m := range r.Members {
			c.members = append(c.members, m.Raft)
			if m.ID == r.ID {
				c.nodes = append(c.nodes, m.Raft)
			}
		}
	}
	return all
}

// findCluster returns the cluster with the given ID, or nil if there is none.
func findCluster(all []clusterState, id string) *clusterState {
	for i := range all {
		if all[i].id == id {
			return &all[i]
		}
	}
	return nil
}

// succeeds reports whether c is the successor of old, meaning that it is a later generation with
// the same origin and has a node at the address of one of old's members. The old nodes apply the
// same rule to fence themselves when they discover that node.
func (c clusterState) succeeds(old clusterState) bool {
	isProven := c.id != "" && c.id == old.successor
	sharesAddress := slices.ContainsFunc(c.nodes, func(addr string) bool {
		return slices.Contains(old.members, addr)
	})
	isLater := c.origin == old.origin && c.generation > old.generation
	return isProven || (isLater && sharesAddress)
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
	return slices.Contains(c.after, old.id) && !c.succeeds(old)
}

// clusterChoice identifies the cluster that the balancer serves. Nodes in other clusters do not
// receive requests.
type choice struct {
	// clusterState is the chosen cluster's last known state. Its id is empty if no cluster has been
	// chosen, which is always the case for services other than dengine.
	clusterState

	// final is set once a majority of the configured backends have confirmed the choice. After
	// that, the balancer never switches to an unrelated cluster.
	isFinal bool
}

// next returns the cluster to serve in light of the latest reports from all backends. clusters must
// be the result of groupByCluster(reports), and started indicates that startupWait has elapsed.
func (ch choice) next(given []Address, seen []nodeReport, all []clusterState, isLate bool) choice {
	if c := findCluster(all, ch.id); c != nil {
		ch.clusterState = *c
	}

	if !ch.isFinal {
		id, isCertain := majorityCluster(given, seen)
		c := findCluster(all, id)
		mustChoose := isLate && ch.id == ""
		if c != nil && (isCertain || mustChoose) {
			// Never go back to a predecessor. Its nodes may still be in the majority, but their
			// data is stale.
			if !ch.succeeds(*c) {
				ch.clusterState = *c
			}
			ch.isFinal = isCertain
		}
	}

	// Move from a cluster to its successor, or from a copy to its original, taking at most one step
	// per cluster.
	for range all {
		served := findCluster(all, ch.id)
		i := slices.IndexFunc(all, func(c clusterState) bool {
			isLiveOriginal := c.hasLeader && ch.isCopyOf(c)
			isSuccessor := c.succeeds(ch.clusterState) && !c.isStray(served, isLate)
			return isSuccessor || isLiveOriginal
		})
		if i < 0 {
			break
		}
		ch.clusterState = all[i]
	}

	return ch
}

// majorityCluster returns the cluster that the largest number of backends belong to, using their
// order to break ties. certain is true if further reports cannot change the result. A backend that
// is failing its checks counts towards a cluster that lists it as a member, provided that cluster
// has a leader.
func majorityCluster(backends []Address, seen []nodeReport) (id string, isCertain bool) {
	counts := make(map[string]int)
	known := 0
	for _, be := range backends {
		i := slices.IndexFunc(seen, func(s nodeReport) bool { return s.address.sameAs(be) })
		if i >= 0 && seen[i].report.Cluster == "" {
			i = slices.IndexFunc(seen, func(s nodeReport) bool { return s.lists(be) })
		}
		if i < 0 || seen[i].report.Cluster == "" {
			continue
		}

		cluster := seen[i].report.Cluster
		known++
		counts[cluster]++
		if counts[cluster] > counts[id] {
			id = cluster
		}
	}

	return id, counts[id] > len(backends)/2 || known == len(backends)
}

// replacedReason explains why requests cannot be served if the chosen cluster has been replaced by
// one that is not its successor. Otherwise it returns "".
func (ch choice) replacedReason(backends []Address, seen []nodeReport, all []clusterState) string {
	if ch.id == "" || findCluster(all, ch.id) != nil {
		return ""
	}

	id, isCertain := majorityCluster(backends, seen)
	c := findCluster(all, id)
	if !isCertain || c == nil || !c.hasLeader || ch.succeeds(*c) {
		return ""
	}

	return "the backends now belong to cluster " + id + ", which is not a successor of cluster " + ch.id +
		"; start the nodes of " + ch.id + " with their data directories, or restart the balancer to serve " + id
}

// filterReport returns r unchanged unless the node belongs to a cluster that must not receive
// requests. In that case it returns a report that marks the node as not ready and explains why.
func (ch choice) filterReport(r healthcheck.Report) healthcheck.Report {
	reason := "it belongs to cluster " + r.Cluster + ", but this balancer serves cluster " + ch.id
	switch {
	case r.SucceededBy != "":
		reason = "cluster " + r.SucceededBy + " has succeeded its cluster " + r.Cluster +
			"; empty its data directory so that the node can join the successor"
	case r.Cluster == "" || r.Cluster == ch.id:
		return r
	case ch.id == "":
		reason = "it belongs to cluster " + r.Cluster + ", and the balancer has not yet chosen a cluster to serve"
	}

	return healthcheck.Report{ID: r.ID, Cluster: r.Cluster, Role: healthcheck.RoleStopped, Reason: reason}
}
