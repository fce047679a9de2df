package roster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/hashicorp/raft"
)

// This file finds out which peer.Sender a node is. Package peer defines what each may send, and its
// DESIGN.md explains why.

// Excludes implements peer.Node. This node's log is proof only while the node leads, or follows a
// member that it knows. Otherwise, the members may have changed while this node was away.
func (j *Joiner) Excludes(id string) bool {
	r := j.Roster()
	if r == nil || r.Replica.HasMember(raft.ServerID(id)) {
		return false
	}
	leader := r.Replica.Leader()
	isInContact := leader == r.Replica.Self || time.Since(r.Replica.Raft.LastContact()) < r.Timeouts.Heartbeat
	return isInContact && r.Replica.HasMember(leader)
}

// IsMember implements peer.Node.
func (j *Joiner) IsMember(caller membership.Self, key string) bool {
	if name := j.NameOf(caller.ID); name != "" {
		return name == caller.Name
	}
	return !j.Excludes(caller.ID) && j.othersAccept(caller, key)
}

// othersAccept decides about a caller that this node's log lacks, by the logs of all other nodes that
// this node knows. If too few of them respond, it accepts the caller unless its name was removed: the
// caller may be the only node with which this node can form a majority.
func (j *Joiner) othersAccept(caller membership.Self, key string) bool {
	members := j.members()
	r := j.Roster()
	nodes := slices.Clone(j.ListedNodes)
	for _, m := range members {
		nodes = append(nodes, m.Attributes)
	}
	var addrs []string
	for _, n := range nodes {
		if n.Name != caller.Name && !r.isRemoved(n.Name) && !slices.Contains(addrs, n.Raft) {
			addrs = append(addrs, n.Raft)
		}
	}
	ctx, cancel := context.WithCancel(j.Ctx)
	defer cancel()
	isListed := false
	votersAgainst := make(map[string]bool)
	// addrs includes this node, so its own log counts too.
	j.Port.DiscoverEach(ctx, addrs, peer.DiscoveryRequest{}, j.Timeout/2, func(_ string, resp peer.DiscoveryResponse) {
		witness, _ := members.Find(resp.Member)
		switch {
		case len(resp.Members) == 0 || resp.Name == caller.Name || !resp.Knows(key, caller.Cluster):
		case resp.Members[caller.ID] == caller.Name:
			isListed = true
			cancel()
		case witness.Voter || len(members) == 0:
			votersAgainst[resp.Member] = true
		}
	})
	isOutvoted := len(votersAgainst) >= membership.Majority(members.Voters())
	return isListed || (!isOutvoted && !r.isRemoved(caller.Name))
}

// WasRemoved implements peer.Node. It believes a member that has applied more entries than this
// node's log has. A node that was away needs that, because a removed node still has the cluster's key.
func (j *Joiner) WasRemoved(member string) (wasRemoved bool) {
	r := j.Roster()
	if r == nil {
		return false
	}
	members := r.Replica.Members()
	var addrs []string
	for _, m := range members {
		if m.ID != member && m.ID != j.Own.ID {
			addrs = append(addrs, j.addresses(m)...)
		}
	}
	own := j.Identity()
	lastIndex := r.Replica.Raft.LastIndex()
	j.Port.DiscoverEach(j.Ctx, addrs, peer.DiscoveryRequest{}, j.Timeout/2, func(_ string, resp peer.DiscoveryResponse) {
		isNewer := resp.Applied > lastIndex && resp.Cluster == own.Cluster && resp.Knows(own.Key, own.Cluster)
		if isNewer && resp.Members[member] == "" {
			wasRemoved = true
		}
	})
	return wasRemoved || j.NameOf(member) == "" // this node may have caught up in the meantime
}

// isRemoved reports whether no member has a name, although one had it. After a start, the state may
// not have the removal before there is a leader, so the names of earlier peers count too. r is nil
// before raft runs.
func (r *Roster) isRemoved(name string) bool {
	if r == nil || len(r.Replica.Members()) == 0 || len(r.Replica.Members().Named(name)) > 0 {
		return false
	}
	if isAllowed, decided := r.Replica.FSM.NameAllowed(name); decided {
		return !isAllowed
	}
	return r.Port.Incarnations.KnowsName(name)
}

// identify returns which kind of sender has asked to join, or to have its addresses changed. Any
// program can ask, so the request only names an address: the node that responds there must state
// the same about itself. For a node that is neither a member nor may join, why has the reason.
func (r *Roster) identify(ctx context.Context, s membership.Server) (sender peer.Sender, format uint64, why string) {
	found := r.nodeAt(ctx, s.ID, s.Raft)
	own := r.Joiner.Identity()
	m, isListed := r.Replica.Members().Find(s.ID)
	switch {
	case found.Address != s.Address() || found.Name != s.Name:
		return peer.Stranger, 0, fmt.Sprintf("%s is not responding at its own raft address %s", s.Name, s.Raft)
	case found.Cluster != "" && found.Cluster != own.Cluster:
		return peer.Stranger, 0, fmt.Sprintf("%s belongs to cluster %s; empty its data directory", s.Name, found.Cluster)
	case isListed && m.Name == s.Name && found.Knows(own.Key, own.Cluster):
		return peer.Member, found.Format, ""
	case isListed:
		return peer.Stranger, 0, fmt.Sprintf("%s has been admitted but has not received the cluster key yet", s.Name)
	case found.Cluster != "":
		return peer.Removed, 0, fmt.Sprintf("the data directory of %s is no longer a member; empty it", s.Name)
	}
	return peer.Applicant, found.Format, ""
}
