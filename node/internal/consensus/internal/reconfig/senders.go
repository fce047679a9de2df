package reconfig

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/hashicorp/raft"
)

// This file classifies other nodes by peer.Sender type. Package peer defines what each type is
// allowed to send, and docs/internals/consensus.md explains why.

// Excludes implements peer.Node. We only trust our own log while we are the leader or are following
// a known member. Otherwise, the membership may have changed while we were out of contact.
func (j *Joiner) Excludes(id string) bool {
	r := j.Reconfigurer()
	if r == nil || r.Replica.HasMember(raft.ServerID(id)) {
		return false
	}
	leader := r.Replica.Leader()
	inContact := leader == r.Replica.Self || time.Since(r.Replica.Raft.LastContact()) < r.Timeouts.Heartbeat
	return inContact && r.Replica.HasMember(leader)
}

// IsMember implements peer.Node.
func (j *Joiner) IsMember(caller membership.Self, key string) bool {
	if name := j.NameOf(caller.ID); name != "" {
		return name == caller.Name
	}
	return !j.Excludes(caller.ID) && j.othersAccept(caller, key)
}

// othersAccept decides whether to accept a caller that isn't in our log by consulting all the other
// nodes we know of. If too few respond, we accept the caller unless its name was removed, since it
// may be the only node we can form a majority with.
func (j *Joiner) othersAccept(caller membership.Self, key string) bool {
	members := j.members()
	r := j.Reconfigurer()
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
	listed := false
	votersAgainst := make(map[string]bool)
	// addrs includes this node, so its own log counts too.
	j.Port.DiscoverEach(ctx, addrs, peer.DiscoveryRequest{}, j.Timeout/2, func(_ string, resp peer.DiscoveryResponse) {
		responder, _ := members.Find(resp.Member)
		switch {
		case len(resp.Members) == 0 || resp.Name == caller.Name || !resp.KnowsKey(key, caller.Cluster):
		case resp.Members[caller.ID] == caller.Name:
			listed = true
			cancel()
		case responder.Voter || len(members) == 0:
			votersAgainst[resp.Member] = true
		}
	})

	outvoted := len(votersAgainst) >= membership.Majority(members.Voters())
	return listed || (!outvoted && !r.isRemoved(caller.Name))
}

// WasRemoved implements peer.Node. It trusts any member whose applied index is beyond the end of
// our log. A node that has been offline needs this check, because a removed node still knows the
// cluster key.
func (j *Joiner) WasRemoved(member string) (removed bool) {
	r := j.Reconfigurer()
	if r == nil {
		return false
	}

	members := r.Replica.Members()
	var addrs []string
	for _, m := range members {
		if m.ID != member && m.ID != j.Local.ID {
			addrs = append(addrs, j.addresses(m)...)
		}
	}

	own := j.Identity()
	lastIndex := r.Replica.Raft.LastIndex()
	j.Port.DiscoverEach(j.Ctx, addrs, peer.DiscoveryRequest{}, j.Timeout/2, func(_ string, resp peer.DiscoveryResponse) {
		newer := resp.Applied > lastIndex && resp.Cluster == own.Cluster && resp.KnowsKey(own.Key, own.Cluster)
		if newer && resp.Members[member] == "" {
			removed = true
		}
	})
	return removed || j.NameOf(member) == "" // this node may have caught up in the meantime
}

// isRemoved reports whether name belonged to a member in the past but no longer does. After a
// restart, the removal may not be applied until there is a leader, so we also check the names of
// past peers. r is nil if raft hasn't started yet.
func (r *Reconfigurer) isRemoved(name string) bool {
	if r == nil || len(r.Replica.Members()) == 0 || len(r.Replica.Members().Named(name)) > 0 {
		return false
	}
	if allowed, recorded := r.Replica.FSM.NameAllowed(name); recorded {
		return !allowed
	}
	return r.Port.Incarnations.KnowsName(name)
}

// identify classifies the sender of a request to join or change addresses. Anyone can send such a
// request, so we call back the address it gives and check that the node there reports the same
// identity. If the sender is neither a member nor eligible to join, reason explains why.
func (r *Reconfigurer) identify(ctx context.Context, s membership.Server) (sender peer.Sender, format uint64, reason string) {
	found := r.nodeAt(ctx, s.ID, s.Raft)
	own := r.Joiner.Identity()
	m, listed := r.Replica.Members().Find(s.ID)

	switch {
	case found.Address != s.Address() || found.Name != s.Name:
		return peer.Stranger, 0, fmt.Sprintf("%s is not responding at its own raft address %s", s.Name, s.Raft)
	case found.Cluster != "" && found.Cluster != own.Cluster:
		return peer.Stranger, 0, fmt.Sprintf(
			"%s belongs to cluster %s; check its settings, or move its data aside if it should join this one", s.Name, found.Cluster)
	case listed && m.Name == s.Name && found.KnowsKey(own.Key, own.Cluster):
		return peer.Member, found.Format, ""
	case listed:
		return peer.Stranger, 0, fmt.Sprintf("%s has been admitted but has not received the cluster key yet", s.Name)
	case found.Cluster != "":
		return peer.Removed, 0, fmt.Sprintf("the data directory of %s is no longer a member; move it aside", s.Name)
	}
	return peer.Applicant, found.Format, ""
}
