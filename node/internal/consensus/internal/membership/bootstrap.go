package membership

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Directory is what a node reports about its data directory while peers are deciding whether to
// bootstrap or join a cluster.
type Directory struct {
	Self
	Empty          bool     // the log is empty, so the node has never acknowledged anything
	InitialMembers []string // names of the initial members in the node's settings
}

// hasInitialMembers reports whether the node is configured with exactly the given initial members.
// names must be sorted.
func (d Directory) hasInitialMembers(names []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(d.InitialMembers)), names)
}

// A Step is the next action for a node with an empty data directory.
type Step int

// Possible results of FirstStep.
const (
	Wait      Step = iota // query the other nodes again later
	Bootstrap             // create a cluster of all the listed nodes and send them its initial configuration
	Join                  // ask to join the existing cluster
)

// FirstStep decides what a node with an empty data directory should do next. For Wait, it also
// returns a human-readable reason. others holds the nodes that responded in this round, keyed by
// name. If mayBootstrap is false, the node can only join an existing cluster.
//
// The node whose name sorts first bootstraps the cluster, once every listed node has reported an
// empty log. A majority is not enough, because "n1 lost its disk, n2 is down and n3 is new" looks
// just like a first start with n2 running late.
//
// A node that merely extends the name pattern, such as n4 for n{1..3}, doesn't have to respond and
// never bootstraps. Its data is only taken into account if it has the same initial members, since
// n{1..3} and n{4..6} could be separate clusters.
func FirstStep(self Directory, others map[string]Directory, mayBootstrap bool) (Step, string) {
	names := slices.Sorted(slices.Values(self.InitialMembers))

	// If any node already has data, join its cluster.
	var withData Directory
	for _, name := range slices.Sorted(maps.Keys(others)) {
		other := others[name]
		unrelated := !slices.Contains(names, name) && !other.hasInitialMembers(names)
		switch {
		case other.Empty || unrelated || name == self.Name:
		case withData.Cluster != "" && withData.Cluster != other.Cluster:
			return Wait, fmt.Sprintf("%s belongs to cluster %s but %s belongs to cluster %s; "+
				"after a restore or recovery, stop the node that still has the old data; "+
				"otherwise, list members of one cluster only",
				withData.Name, withData.Cluster, other.Name, other.Cluster)
		default:
			withData = other
		}
	}
	if withData.Cluster != "" {
		return Join, ""
	}
	if !mayBootstrap {
		return Wait, "waiting for a node that has data: initial-cluster-state is existing, " +
			"so this node cannot bootstrap a cluster. Check that the data disks are mounted and data-dir is correct, " +
			"and start any node that still has its data. Only if no node does, run restore on " + names[0]
	}

	// To bootstrap, all the initial members must be up and agree on the member list.
	missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, responded := others[name]
		return responded || name == self.Name
	})
	if len(missing) > 0 {
		return Wait, "a new cluster will start once all of " + strings.Join(names, ", ") +
			" are running; waiting for " + strings.Join(missing, " and ")
	}
	for _, name := range names {
		if other, ok := others[name]; ok && !other.hasInitialMembers(names) {
			return Wait, fmt.Sprintf("%s has initial cluster %s but %s has %s; use the same list on every node",
				self.Name, strings.Join(names, ", "), name, strings.Join(slices.Sorted(slices.Values(other.InitialMembers)), ", "))
		}
	}

	if names[0] != self.Name {
		return Wait, "waiting for " + names[0] + " to bootstrap the cluster"
	}
	return Bootstrap, ""
}
