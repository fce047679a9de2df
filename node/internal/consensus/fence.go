package consensus

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/role"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"go.uber.org/zap"
)

// The old members that return after a recovery or a restore would elect a leader, and two clusters
// would take writes. So a member that learns of a successor is fenced: it stays out of elections and
// writes, even after a restart, and tells each member that connects to it.
//
// Because a fence is persistent and spreads to other members, a false one would be dangerous. A node
// therefore accepts it only from the address of a current member, to which it has connected itself. A
// removed node still has the cluster's key, but cannot stop the cluster. Neither can a trial restore at
// an address that no member has. A member that was away may not know that, so a fence names the
// address's member, and each node checks it again.

// fenceFile is the file in the data directory that has the fence. Operators delete it to lift one.
const fenceFile = "succeeded.json"

var (
	errSuperseded      = errors.New("this node's cluster has been superseded by another")
	errMayBeSuperseded = errors.New("this node is checking a report that its cluster has been superseded")
)

// fence says that a cluster has a successor.
type fence struct {
	Cluster   string          `json:"cluster"`
	Successor peer.Succession `json:"successor"`
	Witness   string          `json:"witness"` // the address at which this node has learned it
}

// noteSuccessor fences this node, unless one of two members has been removed: the one at whose address
// this node has learned of the successor, or the one at whose address the successor was met.
func (g *Group) noteSuccessor(s peer.Succession, member, addr string) {
	s.Member = cmp.Or(s.Member, member)
	// A member that was misled repeats its report at each handshake, which must not hold up this node.
	if g.fence.Load() != nil || g.joiner.NameOf(s.Member) == "" {
		return
	}
	g.fenceChecks.Add(1)
	defer g.fenceChecks.Add(-1)
	if slices.ContainsFunc(slices.Compact([]string{member, s.Member}), g.joiner.WasRemoved) || g.ctx.Err() != nil {
		return
	}
	f := &fence{Cluster: g.Cluster(), Successor: s, Witness: addr}
	if !g.fence.CompareAndSwap(nil, f) {
		return
	}
	if err := datadir.WriteJSON(g.dir.File(fenceFile), f); err != nil {
		g.log.Error("failed to record that the cluster has been superseded; this node will forget it on restart", zap.Error(err))
	}
	g.reportFence(g.running.Load()) // Raft runs, because the node knows a member
	g.port.Disconnect()
}

// loadFence reads the fence of an earlier run. It does not count if the directory has been recovered
// since, and so belongs to another cluster.
func (g *Group) loadFence() error {
	f := new(fence)
	err := datadir.ReadJSON(g.dir.Path, g.dir.File(fenceFile), f)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil && f.Cluster == g.Cluster() {
		g.fence.Store(f)
	}
	return err
}

// reportFence takes a fenced node out of service, and tells the operator what to do.
func (g *Group) reportFence(p *parts) {
	f := g.fence.Load()
	if f == nil {
		return
	}
	reason := fmt.Sprintf("%v: the node at %s reports that cluster %s was recovered or restored to replace cluster %s. ",
		errSuperseded, f.Witness, f.Successor.Cluster, f.Cluster)
	index, term := p.store.LastEntry()
	if index > f.Successor.Index || term > f.Successor.Term { // the successor lacks, or may lack, these entries
		reason += "This node may have acknowledged writes that are missing from the new cluster; " +
			"save them first by running the backup command on this node. "
	}
	reason += fmt.Sprintf("To join the new cluster, stop this node, empty its data directory %s and restart it. "+
		"To keep the old cluster instead, stop all nodes of both clusters, empty the new cluster's data directories (losing its writes), "+
		"delete %s from each old data directory, start the nodes and restart the balancers",
		g.dir.Path, fenceFile)
	g.role.SetOutOfService(role.Superseded, reason)
}

// successor returns the cluster that has succeeded this node's cluster, or nil.
func (g *Group) successor() *peer.Succession {
	if f := g.fence.Load(); f != nil {
		return &f.Successor
	}
	return nil
}

// successorCluster returns the id of the successor, or "" if there is none.
func (g *Group) successorCluster() string {
	if s := g.successor(); s != nil {
		return s.Cluster
	}
	return ""
}
