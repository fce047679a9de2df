package lineage

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"syscall"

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

// askPredecessor returns what the listed and the abandoned nodes report, for
// membership.Viewpoint.ResumedPredecessor.
func (g *Guard) askPredecessor() []membership.Neighbour {
	addrs := slices.Clone(g.cfg.Dir.Identity().Abandoned) // the settings may no longer list them
	for _, m := range g.ListedNodes {
		if m.Name != g.Local.Name && !slices.Contains(addrs, m.Raft) {
			addrs = append(addrs, m.Raft)
		}
	}

	others, answered, resumed := g.askIfResumed(addrs)
	if !resumed && len(answered) < len(addrs) {
		// The others may have elected a leader while we waited for a dead host.
		others, _, _ = g.askIfResumed(answered)
	}
	return others
}

// askIfResumed asks the nodes at addrs once. It returns at the first proof, so that a dead host does not
// give a client the time to write here.
func (g *Guard) askIfResumed(addrs []string) (others []membership.Neighbour, answered []string, resumed bool) {
	ctx, cancel := context.WithCancel(g.Ctx)
	defer cancel()

	self := g.viewpoint()
	g.Port.DiscoverEach(ctx, addrs, peer.DiscoveryRequest{}, g.Timeout, func(addr string, resp peer.DiscoveryResponse) {
		answered = append(answered, addr)
		if slices.ContainsFunc(others, func(n membership.Neighbour) bool { return n.ID == resp.Member }) {
			return // a node can have two addresses
		}

		others = append(others, toNeighbour(resp))
		if old, _ := self.ResumedPredecessor(others); old != nil {
			resumed = true
			cancel()
		}
	})
	return others, answered, resumed
}

func (g *Guard) viewpoint() membership.Viewpoint {
	self := toNeighbour(g.Node.Describe())
	return membership.Viewpoint{
		Neighbour: self,
		Removed:   slices.DeleteFunc(slices.Clone(self.Listed), func(name string) bool { return !g.IsRemoved(name) }),
		Ancestors: g.cfg.Dir.Identity().PredecessorIDs(),
		Abandoned: g.cfg.Dir.Identity().Abandoned,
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

func toNeighbour(resp peer.DiscoveryResponse) membership.Neighbour {
	server, _ := membership.ParseServer(resp.Address) // an invalid address matches none
	return membership.Neighbour{
		Self:       membership.Self{Cluster: resp.Cluster, ID: resp.Member, Name: resp.Name},
		Addr:       server.Raft,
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
