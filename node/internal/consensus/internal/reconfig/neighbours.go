package reconfig

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
)

// IsMinority reports whether this node's cluster lacks a majority of the initial members.
func (j *Joiner) IsMinority() bool { return j.viewpoint().IsMinority() }

// Rivals asks the listed nodes which of them belong to rival clusters; see membership.Viewpoint.Rivals.
// A node in known that does not respond is still returned unless its host refuses the connection,
// because it may only be cut off.
func (j *Joiner) Rivals(known []membership.Neighbour) []membership.Neighbour {
	others := j.neighbours()
	rivals := j.viewpoint().Rivals(others, known)

	for _, old := range known {
		if slices.ContainsFunc(others, func(n membership.Neighbour) bool { return n.Name == old.Name }) {
			continue
		}
		_, err := j.Port.Discover(j.Ctx, j.ListedNodes[j.indexOf(old.Name)].Raft, peer.DiscoveryRequest{}, j.Timeout)
		if !errors.Is(err, syscall.ECONNREFUSED) {
			rivals = append(rivals, old)
		}
	}
	return rivals
}

const (
	predecessorLoadTimeout  = 2 * time.Minute // how long to wait for an old node to load its log
	predecessorPollInterval = 20 * time.Millisecond
)

// ResumedPredecessor asks the listed and the abandoned nodes whether a cluster that this one would
// fence has resumed; see membership.Viewpoint.ResumedPredecessor. It gives up waiting when ctx is done.
func (j *Joiner) ResumedPredecessor(ctx context.Context) *membership.Neighbour {
	ctx, cancel := context.WithTimeout(ctx, predecessorLoadTimeout)
	defer cancel()

	for delay := predecessorPollInterval; ; delay = min(delay+predecessorPollInterval, time.Second) {
		resumed, certain := j.viewpoint().ResumedPredecessor(j.formerNeighbours())
		if certain {
			return resumed
		}

		j.SetWaitReason("it is waiting for a node of the cluster that it replaces to load its log")
		if !clock.Sleep(ctx, delay) {
			return nil
		}
	}
}

func (j *Joiner) viewpoint() membership.Viewpoint {
	return membership.Viewpoint{
		Neighbour: toNeighbour(j.Receive(peer.DiscoveryRequest{})),
		Addr:      j.Local.Raft,
		Ancestors: j.Identity().PredecessorIDs(),
	}
}

// neighbours describes the other listed nodes that respond, sorted by name.
func (j *Joiner) neighbours() (others []membership.Neighbour) {
	responses := j.discover("")
	for _, name := range slices.Sorted(maps.Keys(responses)) {
		others = append(others, toNeighbour(responses[name]))
	}
	return others
}

// formerNeighbours is like neighbours but also asks the members that a recovery has abandoned, since
// the settings may no longer list them.
func (j *Joiner) formerNeighbours() (others []membership.Neighbour) {
	addrs := slices.Clone(j.Identity().Abandoned)
	for _, m := range j.ListedNodes {
		if m.Name != j.Local.Name && !slices.Contains(addrs, m.Raft) {
			addrs = append(addrs, m.Raft)
		}
	}

	byID := make(map[string]membership.Neighbour) // a node can have two addresses
	j.Port.DiscoverEach(j.Ctx, addrs, peer.DiscoveryRequest{}, j.Timeout, func(_ string, resp peer.DiscoveryResponse) {
		byID[resp.Member] = toNeighbour(resp)
	})
	return slices.SortedFunc(maps.Values(byID), func(a, b membership.Neighbour) int { return cmp.Compare(a.Name, b.Name) })
}

func toNeighbour(resp peer.DiscoveryResponse) membership.Neighbour {
	return membership.Neighbour{
		Self:       membership.Self{Cluster: resp.Cluster, ID: resp.Member, Name: resp.Name},
		Origin:     cmp.Or(resp.Origin, resp.Cluster),
		Generation: resp.Generation,
		Listed:     resp.Names,
		Members:    slices.Collect(maps.Values(resp.Members)),
		Addrs:      resp.MemberAddrs,
		HasLeader:  resp.IsLeader || resp.LeaderAddr != "",
		LedAt:      resp.LedAt,
		Superseded: resp.Superseded,
	}
}
