package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/dengine/dengine/node/internal/consensus/fsm"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/consensus/role"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// The old members that return after a recovery or a restore would elect a leader, and two clusters
// would take writes. So a member that learns of a successor is fenced: it stays out of elections and
// writes, also after a restart, and tells each member that connects to it.
//
// A fence that lasts and spreads is dangerous. A node therefore accepts it only from the address of a
// current member, to which it has connected itself. A removed node still has the cluster's key, but
// cannot stop the cluster. Neither can a trial restore at an address that no member has. A member that
// was away may not know that, so a fence names the address's member, and each node checks it again.

// fenceFile is the file in the data directory that has the fence. Operators delete it to lift one.
const fenceFile = "succeeded.json"

var (
	errSuperseded      = errors.New("this node's cluster was succeeded by another one")
	errMayBeSuperseded = errors.New("this node is checking a report that its cluster has a successor")
)

// fence says that a cluster has a successor.
type fence struct {
	Cluster   string          `json:"cluster"`
	Successor peer.Succession `json:"successor"`
	Witness   string          `json:"witness"` // the address at which this node has learned it
}

// noteSuccessor fences this node, unless one of two members has been removed: the one at whose address
// this node has learned of the successor, or the one at whose address the successor was met.
func (n *Node) noteSuccessor(s peer.Succession, member, addr string) {
	s.Member = cmp.Or(s.Member, member)
	// A member that was misled repeats its report at each handshake, which must not hold up this node.
	if n.fence.Load() != nil || n.joiner.NameOf(s.Member) == "" {
		return
	}
	n.fenceChecks.Add(1)
	defer n.fenceChecks.Add(-1)
	if slices.ContainsFunc(slices.Compact([]string{member, s.Member}), n.joiner.WasRemoved) || n.ctx.Err() != nil {
		return
	}
	f := &fence{Cluster: n.Cluster(), Successor: s, Witness: addr}
	if !n.fence.CompareAndSwap(nil, f) {
		return
	}
	if err := datadir.WriteJSON(n.dir.File(fenceFile), f); err != nil {
		n.log.Error("this node will forget at its next start that its cluster has a successor", zap.Error(err))
	}
	n.reportFence()
	n.port.Disconnect()
}

// loadFence reads the fence of an earlier run. It does not count if the directory has been recovered
// since, and so belongs to another cluster.
func (n *Node) loadFence() error {
	f := new(fence)
	err := datadir.ReadJSON(n.dir.Path, n.dir.File(fenceFile), f)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil && f.Cluster == n.Cluster() {
		n.fence.Store(f)
	}
	return err
}

// reportFence takes a fenced node out of service, and tells the operator what to do. Raft must run.
func (n *Node) reportFence() {
	f := n.fence.Load()
	if f == nil {
		return
	}
	reason := fmt.Sprintf("%v: the node at %s knows of cluster %s, which was recovered or restored from cluster %s. ",
		errSuperseded, f.Witness, f.Successor.Cluster, f.Cluster)
	if n.hasEntriesAfter(f.Successor) {
		reason += "This node's log goes on after that point, so it may have acknowledged writes that the new cluster lacks: " +
			"save them first, with the command backup at this node. "
	}
	reason += fmt.Sprintf("To have this node join the new cluster, stop it, empty its data directory %s and start it. "+
		"To keep the old cluster instead, stop all nodes of both, empty the data directories of the new one, which loses its writes, "+
		"delete %s in each old data directory, start the nodes, and restart the balancers",
		n.dir.Path, fenceFile)
	n.role.SetOutOfService(role.Superseded, reason)
}

// hasEntriesAfter reports whether this node's log has entries that a successor lacks, or may lack.
func (n *Node) hasEntriesAfter(s peer.Succession) bool {
	last := raft.Log{Index: n.raft.LastIndex(), Term: n.fsm.Term.Load()}
	_ = n.store.GetLog(last.Index, &last) // the log is empty right after a snapshot was installed
	return last.Index > s.Index || last.Term > s.Term
}

// successor returns the cluster that has succeeded this node's cluster, or nil.
func (n *Node) successor() *peer.Succession {
	if f := n.fence.Load(); f != nil {
		return &f.Successor
	}
	return nil
}

// successorCluster returns the id of the successor, or "" if there is none.
func (n *Node) successorCluster() string {
	if s := n.successor(); s != nil {
		return s.Cluster
	}
	return ""
}

// BackupState returns the state for a backup, with every write that was acknowledged before the call.
//
// A fenced node has no leader that could confirm its state, or tell it which entries are committed. So
// it applies its whole log to a copy of its state, as a recovery does. That state may also have writes
// whose outcome was unknown.
func (n *Node) BackupState(ctx context.Context) (*kv.View, error) {
	if n.fence.Load() == nil || !n.hasRaft.Load() {
		if err := n.awaitState(ctx, ReadOptions{Level: Linearizable}); err != nil {
			return nil, err
		}
		return n.fsm.View(), nil
	}
	var failure error
	copied := fsm.New(func(err error) { failure = err })
	view := n.fsm.View()
	encoded, encoder := io.Pipe()
	go func() { // ends when Restore closes the pipe, at the latest
		_, err := view.WriteTo(encoder)
		encoder.CloseWithError(err)
	}()
	if err := copied.Restore(encoded); err != nil {
		return nil, err
	}
	for index := view.Index() + 1; index <= n.raft.LastIndex() && failure == nil; index++ {
		var entry raft.Log
		err := n.store.GetLog(index, &entry)
		if errors.Is(err, raft.ErrLogNotFound) && index <= n.raft.AppliedIndex() && n.fsm.Index.Load() == view.Index() {
			continue // the entry was no command, and a snapshot covers it
		}
		if err != nil {
			return nil, fmt.Errorf("read log entry %d: %w", index, err)
		}
		if entry.Type == raft.LogCommand {
			copied.Apply(&entry)
		}
	}
	return copied.View(), failure
}
