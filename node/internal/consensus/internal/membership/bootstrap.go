package membership

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Directory describes a node's data directory to other nodes, before the node takes part in a
// cluster.
type Directory struct {
	Self
	Empty          bool     // the log has no entries, so the node has acknowledged nothing
	InitialMembers []string // the initial members that the node's settings list
}

// lists reports whether the node's settings list exactly these sorted names.
func (d Directory) lists(names []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(d.InitialMembers)), names)
}

// Step is what a node with an empty data directory does next.
type Step int

// The steps.
const (
	Wait      Step = iota // ask the other nodes again
	Bootstrap             // bootstrap a cluster of all listed nodes: write its first configuration, and send it to them
	Join                  // ask the existing cluster to admit this node
)

// FirstStep returns what a node with an empty data directory does next, and for Wait the reason,
// for operators. others has the other nodes that responded in this round, by name. Unless mayBootstrap
// is true, the node only joins an existing cluster.
//
// The first of the listed names bootstraps the cluster, once every listed node has responded that its
// log is empty. A majority is not enough: "n1 lost its disk, n2 is down, n3 is new" looks like a
// first start at which n2 is late.
//
// A node whose name only continues the pattern need not respond, and never bootstraps a cluster. Its
// data counts if it lists the same names. Otherwise it is a neighbour: n{1..3} and n{4..6} can be two
// clusters.
func FirstStep(self Directory, others map[string]Directory, mayBootstrap bool) (Step, string) {
	names := slices.Sorted(slices.Values(self.InitialMembers))
	var withData Directory
	for _, name := range slices.Sorted(maps.Keys(others)) {
		other := others[name]
		isUnrelated := !slices.Contains(names, name) && !other.lists(names)
		switch {
		case other.Empty || isUnrelated || name == self.Name:
		case withData.Cluster != "" && withData.Cluster != other.Cluster:
			return Wait, fmt.Sprintf("%s belongs to cluster %s but %s belongs to cluster %s; after a restore or recovery, stop the node that still has the old data; otherwise, list members of one cluster only",
				withData.Name, withData.Cluster, other.Name, other.Cluster)
		default:
			withData = other
		}
	}
	if withData.Cluster != "" {
		return Join, ""
	}
	if !mayBootstrap {
		return Wait, "waiting for a node that has data: initial-cluster-state is existing, so this node cannot bootstrap a cluster. To bootstrap from a backup, run restore on " + names[0]
	}
	missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, hasResponded := others[name]
		return hasResponded || name == self.Name
	})
	if len(missing) > 0 {
		return Wait, "a new cluster will start once all of " + strings.Join(names, ", ") + " are running; waiting for " + strings.Join(missing, " and ")
	}
	for _, name := range names {
		if other, isOther := others[name]; isOther && !other.lists(names) {
			return Wait, fmt.Sprintf("%s has initial cluster %s but %s has %s; use the same list on every node",
				self.Name, strings.Join(names, ", "), name, strings.Join(slices.Sorted(slices.Values(other.InitialMembers)), ", "))
		}
	}
	if names[0] != self.Name {
		return Wait, "waiting for " + names[0] + " to bootstrap the cluster"
	}
	return Bootstrap, ""
}
