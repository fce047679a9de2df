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
	JoinOnly       bool     // the node's settings say that its cluster already exists
	InitRequested  bool     // an operator is running init on the node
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

// An Intent says whether a node means to create a cluster if all the initial members are empty.
type Intent int

// Possible intents. Directory.JoinOnly on any of the nodes overrules all but Restore.
const (
	AwaitInit Intent = iota // only while an operator is running init
	Create                  // without being asked
	Restore                 // from a backup
)

// FirstStep decides what a node with an empty data directory should do next. For Wait, it also
// returns a human-readable reason. others holds the nodes that responded in this round, keyed by
// name.
//
// The node whose name sorts first bootstraps the cluster, once every listed node has reported an
// empty log. A majority is not enough, because "n1 lost its disk, n2 is down and n3 is new" looks
// just like a first start with n2 running late.
//
// A node that merely extends the name pattern, such as n4 for n{1..3}, doesn't have to respond and
// never bootstraps. Its data is only taken into account if it has the same initial members, since
// n{1..3} and n{4..6} could be separate clusters.
func FirstStep(self Directory, others map[string]Directory, intent Intent) (Step, string) {
	names := slices.Sorted(slices.Values(self.InitialMembers))
	relatives := self.relatives(others)

	// If any node already has data, join its cluster.
	var withData Directory
	for _, other := range relatives {
		switch {
		case other.Empty:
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

	nodes := append([]Directory{self}, relatives...)
	existed := slices.ContainsFunc(nodes, func(d Directory) bool { return d.JoinOnly })
	initRequested := slices.ContainsFunc(nodes, func(d Directory) bool { return d.InitRequested })
	mayCreate := !existed && (intent == Create || initRequested)
	if !mayCreate && intent != Restore {
		return Wait, noDataAdvice(names[0], existed)
	}

	if reason := WhyIncomplete(self, others); reason != "" {
		return Wait, reason
	}
	if names[0] != self.Name {
		return Wait, "waiting for " + names[0] + " to bootstrap the cluster"
	}
	return Bootstrap, ""
}

// relatives returns the other nodes that could belong to d's cluster, sorted by name.
func (d Directory) relatives(others map[string]Directory) (out []Directory) {
	names := slices.Sorted(slices.Values(d.InitialMembers))
	for _, name := range slices.Sorted(maps.Keys(others)) {
		other := others[name]
		if name != d.Name && (slices.Contains(names, name) || other.hasInitialMembers(names)) {
			out = append(out, other)
		}
	}
	return out
}

// noDataAdvice tells an operator what to do if no node has data. The steps that lose nothing come
// first, because a missing disk looks just like a first start.
func noDataAdvice(firstNode string, existed bool) string {
	advice := "waiting for a node that has data. Check that the data disks are mounted and data_dir is correct, " +
		"and start any node that still has its data. If the data is lost, run restore on " + firstNode
	if existed {
		return advice
	}
	return advice + `. Only if this cluster has never existed, create it with "dengine-node init"`
}

// WhyIncomplete returns the reason that the initial members cannot form a cluster yet, or "" if they
// have all responded and agree on the member list.
func WhyIncomplete(self Directory, others map[string]Directory) string {
	names := slices.Sorted(slices.Values(self.InitialMembers))
	missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, responded := others[name]
		return responded || name == self.Name
	})
	if len(missing) > 0 {
		return "a new cluster needs all of " + strings.Join(names, ", ") +
			" to be running; waiting for " + strings.Join(missing, " and ")
	}

	for _, name := range names {
		if other, ok := others[name]; ok && !other.hasInitialMembers(names) {
			return fmt.Sprintf("%s has initial cluster %s but %s has %s; use the same list on every node",
				self.Name, strings.Join(names, ", "), name, strings.Join(slices.Sorted(slices.Values(other.InitialMembers)), ", "))
		}
	}
	return ""
}

// WhyNotNew returns the evidence that self's cluster has existed before, or "" if there is none.
func WhyNotNew(self Directory, others map[string]Directory) string {
	nodes := append([]Directory{self}, self.relatives(others)...)
	for _, d := range nodes {
		if !d.Empty {
			return fmt.Sprintf("%s already belongs to cluster %s. Empty nodes join it by themselves", d.Name, d.Cluster)
		}
	}
	for _, d := range nodes {
		if d.JoinOnly {
			return fmt.Sprintf("%s has initial_cluster_state set to existing. Check that the data disks are mounted and data_dir is correct. "+
				"If the data is lost, run restore. To start again without any data, remove that setting and restart the node", d.Name)
		}
	}
	return ""
}
