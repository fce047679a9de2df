package routing

import (
	"cmp"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// lb/DESIGN.md explains the rules of this file under "Choosing which cluster to serve".

// startWait is how long a balancer waits after its start for most of its backends. Then it chooses
// among the clusters that have responded.
const startWait = time.Second

// nodeReport is the report of the node at a backend's addresses. It is empty if the node failed its
// checks.
type nodeReport struct {
	address Address
	report  healthcheck.Report
}

// hasLeader reports whether the node leads its cluster, or follows a leader.
func (r nodeReport) hasLeader() bool { return r.report.Primary || r.report.Following }

// lists reports whether the node has a leader, and lists the node at a backend's addresses as a
// member.
func (r nodeReport) lists(be Address) bool {
	return r.hasLeader() && slices.ContainsFunc(r.report.Members, func(m healthcheck.Member) bool {
		return be.sameAs(Address{HTTP: m.HTTP, Health: m.Health})
	})
}

// clusterState is what all nodes of a cluster report together.
type clusterState struct {
	id         string
	hasLeader  bool
	origin     string   // see healthcheck.Report.Origin
	generation uint64   // see healthcheck.Report.Generation
	after      []string // the clusters whose data it began with, the latest first
	successor  string   // the cluster that has proven to a node of this one that it succeeds it
	nodes      []string // Raft addresses of the nodes that report
	members    []string // Raft addresses of the members that these nodes list
}

// clustersOf returns the clusters that the reports name, in the order of the reports.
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

// findCluster returns the cluster with this id, or nil.
func findCluster(all []clusterState, id string) *clusterState {
	for i := range all {
		if all[i].id == id {
			return &all[i]
		}
	}
	return nil
}

// succeeds reports whether c is the successor of old: it is a later generation with the same
// origin, and one of its nodes has the address of a member of old. By the same rule, the nodes of old
// fence themselves once they find that node.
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
// none of its nodes respond. started means that startWait has elapsed.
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

// isCopyOf reports whether c began with the data of old at other addresses, for example to try a
// backup.
func (c clusterState) isCopyOf(old clusterState) bool {
	return slices.Contains(c.after, old.id) && !c.succeeds(old)
}

// choice is the cluster that the balancer serves. Nodes of other clusters receive no requests.
type choice struct {
	// clusterState is the last known state of the chosen cluster. Its id is empty while there is
	// none, and always if the backends are not dengine nodes.
	clusterState
	// isFinal means that most backends of the settings have confirmed the choice. From then on, no
	// unrelated cluster replaces it.
	isFinal bool
}

// next returns the cluster to serve from now on. given lists the backends of the settings, seen the
// reports of all backends, and all the clusters of these reports. isLate means that startWait is
// over.
func (ch choice) next(given []Address, seen []nodeReport, all []clusterState, isLate bool) choice {
	if c := findCluster(all, ch.id); c != nil {
		ch.clusterState = *c
	}
	if !ch.isFinal {
		id, isCertain := majorityCluster(given, seen)
		c := findCluster(all, id)
		mustChoose := isLate && ch.id == ""
		if c != nil && (isCertain || mustChoose) {
			// Nodes of a predecessor may still be the majority, but their data is outdated.
			if !ch.succeeds(*c) {
				ch.clusterState = *c
			}
			ch.isFinal = isCertain
		}
	}
	for range all { // at most one step to each cluster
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

// majorityCluster returns the cluster that most of these backends belong to. If several have
// equally many, the order of backends decides. isCertain means that the reports of other backends
// cannot change the result. A backend that fails its checks counts for the cluster that has a
// leader and lists it as a member.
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

// replacedReason returns why no backend can serve requests, if another cluster has taken the place of
// the chosen one without succeeding it. Otherwise it returns "".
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

// filterReport returns a report as it counts for the balancer: a node that must not receive
// requests is not ready, with the reason.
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
