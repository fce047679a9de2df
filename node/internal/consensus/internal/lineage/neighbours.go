package lineage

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

// findRivals asks the listed nodes which of them belong to rival clusters; see membership.Viewpoint.Rivals.
// A node in known that does not respond is still returned unless its host refuses the connection,
// because it may only be cut off.
func (g *Guard) findRivals(known []membership.Neighbour) []membership.Neighbour {
	others := g.neighbours()
	rivals := g.viewpoint().Rivals(others, known)

	for _, old := range known {
		if slices.ContainsFunc(others, func(n membership.Neighbour) bool { return n.Name == old.Name }) {
			continue
		}
		i := slices.IndexFunc(g.ListedNodes, func(a membership.Attributes) bool { return a.Name == old.Name })
		_, err := g.Port.Discover(g.Ctx, g.ListedNodes[i].Raft, peer.DiscoveryRequest{}, g.Timeout)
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

// resumedPredecessor asks the listed and the abandoned nodes whether a cluster that this one would
// fence has resumed; see membership.Viewpoint.ResumedPredecessor.
func (g *Guard) resumedPredecessor() *membership.Neighbour {
	ctx, cancel := context.WithTimeout(g.Ctx, predecessorLoadTimeout)
	defer cancel()

	for delay := predecessorPollInterval; ; delay = min(delay+predecessorPollInterval, time.Second) {
		resumed, certain := g.viewpoint().ResumedPredecessor(g.formerNeighbours())
		if certain {
			return resumed
		}

		g.SetWaitReason("it is waiting for a node of the cluster that it replaces to load its log")
		if !clock.Sleep(ctx, delay) {
			return nil
		}
	}
}

func (g *Guard) viewpoint() membership.Viewpoint {
	self := toNeighbour(g.Node.Describe())
	return membership.Viewpoint{
		Neighbour: self,
		Removed:   slices.DeleteFunc(slices.Clone(self.Listed), func(name string) bool { return !g.IsRemoved(name) }),
		Addr:      g.Local.Raft,
		Ancestors: g.cfg.Dir.Identity().PredecessorIDs(),
	}
}

// neighbours describes the other listed nodes that respond, sorted by name.
func (g *Guard) neighbours() (others []membership.Neighbour) {
	responses := g.Node.DescribeOthers()
	for _, name := range slices.Sorted(maps.Keys(responses)) {
		others = append(others, toNeighbour(responses[name]))
	}
	return others
}

// formerNeighbours is like neighbours but also asks the members that a recovery has abandoned, since
// the settings may no longer list them.
func (g *Guard) formerNeighbours() (others []membership.Neighbour) {
	addrs := slices.Clone(g.cfg.Dir.Identity().Abandoned)
	for _, m := range g.ListedNodes {
		if m.Name != g.Local.Name && !slices.Contains(addrs, m.Raft) {
			addrs = append(addrs, m.Raft)
		}
	}

	byID := make(map[string]membership.Neighbour) // a node can have two addresses
	g.Port.DiscoverEach(g.Ctx, addrs, peer.DiscoveryRequest{}, g.Timeout, func(_ string, resp peer.DiscoveryResponse) {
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
		Future:     resp.FutureNames,
		Members:    slices.Collect(maps.Values(resp.Members)),
		Addrs:      resp.MemberAddrs,
		HasLeader:  resp.IsLeader || resp.LeaderAddr != "",
		LedAt:      resp.LedAt,
		Superseded: resp.Superseded,
	}
}
