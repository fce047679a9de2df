package lineage

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"go.uber.org/zap"
)

// If the old members came back after a recovery or restore, they would elect a leader and two
// clusters would be accepting writes. To prevent this split brain, a member is fenced as soon as it
// learns that its cluster has a successor. It stops taking part in elections and writes, even after
// a restart, and informs every member that connects to it.
//
// A false fence would be dangerous, because it is persistent and spreads to other members. A node
// therefore only trusts a report that it received by dialling a current member's address. This way,
// a removed node cannot stop the cluster even though it still has the key, and neither can a trial
// restore at a non-member's address. A member that was offline may have an outdated member list, so
// the fence records whose address it was and every node repeats the check.

// fenceFile stores the fence in the data directory. An operator can delete it to lift the fence.
const fenceFile = "succeeded.json"

// A Fence records that a cluster has been superseded.
type Fence struct {
	Cluster   string          `json:"cluster"`
	Successor peer.Succession `json:"successor"`
	Witness   string          `json:"witness"` // address of the node that told us
}

// HandleSuccessor fences this node after learning of a successor at member's address. It ignores
// the report if member has been removed, or if the successor was originally found at a removed
// member's address (s.Member).
func (g *Guard) HandleSuccessor(s peer.Succession, member, addr string) {
	s.Member = cmp.Or(s.Member, member)

	// A misinformed member repeats its report in every handshake. Return early so that it doesn't
	// keep blocking this node.
	if g.fence.Load() != nil || g.Node.NameOf(s.Member) == "" {
		return
	}

	g.fenceChecks.Add(1)
	defer g.fenceChecks.Add(-1)
	if slices.ContainsFunc(slices.Compact([]string{member, s.Member}), g.Node.WasRemoved) || g.Ctx.Err() != nil {
		return
	}

	f := &Fence{Cluster: g.cfg.Dir.Identity().Cluster, Successor: s, Witness: addr}
	if !g.fence.CompareAndSwap(nil, f) {
		return
	}
	if err := datadir.WriteJSON(g.cfg.Dir.File(fenceFile), f); err != nil {
		g.cfg.Log.Error("failed to record that the cluster has been superseded; this node will forget it on restart", zap.Error(err))
	}

	g.reportFence() // the log must be loaded, since we recognised the member
	g.Port.Disconnect()
}

// ReadFence returns the fence in d, or nil if there is none. It ignores a fence that belongs to a
// cluster from which the directory has since been recovered.
func ReadFence(d *datadir.Dir) (*Fence, error) {
	f := new(Fence)
	err := datadir.ReadJSON(d.Path, d.File(fenceFile), f)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if err != nil || f.Cluster != d.Identity().Cluster {
		return nil, nil
	}
	return f, nil
}

// checkNotFenced returns an error if the cluster in the stopped node's directory d has been
// superseded. Recovering it would supersede the successor in turn, and lose its writes.
func checkNotFenced(d *datadir.Dir) error {
	f, err := ReadFence(d)
	if f == nil {
		return err
	}
	return fmt.Errorf("%w: cluster %s replaced the one in %s, and may have writes that this node is missing. "+
		"Start that cluster's nodes or, if it has lost its majority, recover one of those. "+
		"Only if all of its data is gone or unwanted, lift the fence by deleting %s, and run recover again. "+
		`See "Lifting a fence" in docs/operating/fences.md`,
		standing.ErrFenced, f.Successor.Cluster, d.Path, d.File(fenceFile))
}

// reportFence takes the node out of service if it is fenced, and tells the operator what to do.
func (g *Guard) reportFence() {
	f := g.fence.Load()
	if f == nil {
		return
	}

	reason := fmt.Sprintf("%v: the node at %s reports that cluster %s was recovered or restored to replace cluster %s. ",
		standing.ErrFenced, f.Witness, f.Successor.Cluster, f.Cluster)
	index, term := g.lastEntry()
	if index > f.Successor.Index || term > f.Successor.Term { // we have entries that the successor may be missing
		reason += "This node may have acknowledged writes that are missing from the new cluster; " +
			`save them to a new file first by running "backup --stale --format json" on this node, ` +
			`and reapply them as described under "Finding lost writes" in docs/operating/fences.md. `
	}
	reason += fmt.Sprintf("To join the new cluster, stop this node, move the data in %s aside and restart it. "+
		`To keep the old cluster instead, follow the steps under "Lifting a fence" in docs/operating/fences.md`,
		g.cfg.Dir.Path)

	g.cfg.Standing.Set(standing.Superseded, reason)
}
