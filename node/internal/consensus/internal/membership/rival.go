package membership

import "slices"

// A Neighbour is what a listed node reports about the cluster that it belongs to.
type Neighbour struct {
	Self
	Addr       string   // its Raft address
	Origin     string   // see datadir.Identity
	Generation uint64   // see datadir.Identity
	Listed     []string // names of the initial members in the node's settings
	Future     []string // names that extend the pattern of Listed, and ours if the node's cluster has removed it
	Members    []string // names of the members in the node's log; empty while it is loading
	Addrs      []string // Raft addresses of those members
	HasLeader  bool
	LedAt      uint64 // when the cluster last had a leader as far as the node knows, in Unix microseconds
	Superseded bool   // the node is fenced
}

// A Viewpoint describes the node that is judging its neighbours.
type Viewpoint struct {
	Neighbour
	Ancestors []string // the clusters from which its data descends
	Abandoned []string // see datadir.Identity
	Removed   []string // the names in Listed that its cluster has removed
}

// isOlder reports whether n belongs to an earlier generation of v's cluster.
func (v Viewpoint) isOlder(n Neighbour) bool {
	return slices.Contains(v.Ancestors, n.Cluster) || (n.Cluster != "" && n.Origin == v.Origin && n.Generation < v.Generation)
}

// fences reports whether n's cluster is a predecessor, which is fenced once it contacts v.
func (v Viewpoint) fences(n Neighbour) bool {
	return v.isOlder(n) && (slices.Contains(n.Members, v.Name) || slices.Contains(n.Addrs, v.Addr))
}

// MustLook reports whether v must look for rivals, because its cluster lacks a majority of the initial
// members that it has not removed. A sole member that lists other nodes always must, because the
// others may have formed a majority of their own. A node that is not a member yet cannot tell.
func (v Viewpoint) MustLook() bool {
	if !slices.Contains(v.Members, v.Name) {
		return false
	}
	if len(v.Members) == 1 {
		return !slices.Equal(v.Listed, v.Members)
	}

	expected := slices.DeleteFunc(slices.Clone(v.Listed), func(name string) bool { return slices.Contains(v.Removed, name) })
	present := slices.DeleteFunc(slices.Clone(expected), func(name string) bool { return !slices.Contains(v.Members, name) })
	return len(expected) > 0 && len(present) < Majority(len(expected))
}

// Rivals returns the nodes of other clusters that list v and could be accepting writes too. It
// ignores predecessors. A sole member is no rival to a larger cluster, because it always looks and
// stops itself. A cluster in known remains a rival while it has no leader.
func (v Viewpoint) Rivals(others []Neighbour, known []Neighbour) (rivals []Neighbour) {
	candidates := slices.DeleteFunc(slices.Clone(others), func(n Neighbour) bool {
		listsUs := slices.Contains(slices.Concat(n.Listed, n.Future, n.Members), v.Name)
		givesWay := len(n.Members) == 1 && len(v.Members) > 1
		return n.Cluster == "" || n.Cluster == v.Cluster || n.Superseded || v.fences(n) || !listsUs || givesWay
	})

	return slices.DeleteFunc(slices.Clone(candidates), func(n Neighbour) bool {
		return !isLive(n.Cluster, candidates) && !slices.ContainsFunc(known, func(k Neighbour) bool { return k.Cluster == n.Cluster })
	})
}

// isLive reports whether, judging by nodes, the cluster has a leader or enough running members to
// elect one.
func isLive(cluster string, nodes []Neighbour) bool {
	running := slices.DeleteFunc(slices.Clone(nodes), func(n Neighbour) bool { return n.Cluster != cluster || n.Superseded })
	return slices.ContainsFunc(running, func(n Neighbour) bool {
		return n.HasLeader || (len(n.Members) > 0 && len(running) >= Majority(len(n.Members)))
	})
}

// ResumedPredecessor returns a node of a predecessor that has had a leader since v's cluster was
// restored or recovered, or nil if there is none. certain is false if a node that might be one is
// still loading its log.
func (v Viewpoint) ResumedPredecessor(others []Neighbour) (resumed *Neighbour, certain bool) {
	certain = true
	for _, n := range others {
		switch {
		case n.Superseded:
		case v.fences(n) && (n.HasLeader || n.LedAt > v.Generation):
			return &n, true
		case v.fences(n) && n.LedAt == 0 && isLive(n.Cluster, others): // it can't tell, so assume the worst
			return &n, true
		case v.isLoading(n):
			certain = false
		}
	}
	return nil, certain
}

// isLoading reports whether n belongs to a predecessor, but cannot tell yet whether that has resumed.
func (v Viewpoint) isLoading(n Neighbour) bool {
	return v.isOlder(n) && !n.Superseded && len(n.Members) == 0
}

// Unheard returns the names or addresses of the nodes that might know of a resumption but are missing from
// others: those that v lists or has abandoned, and any other members that a predecessor's node reports.
// It goes by what each node calls itself, because a stale DNS answer can lead to a different one.
func (v Viewpoint) Unheard(others []Neighbour) []string {
	unheard := slices.Concat(v.Listed, v.Abandoned)
	heard := []string{v.Name, v.Addr}
	for _, n := range others {
		if v.isOlder(n) {
			unheard = append(unheard, n.Members...)
		}
		if !v.isLoading(n) {
			heard = append(heard, n.Name, n.Addr)
		}
	}

	slices.Sort(unheard)
	return slices.DeleteFunc(slices.Compact(unheard), func(node string) bool { return slices.Contains(heard, node) })
}
