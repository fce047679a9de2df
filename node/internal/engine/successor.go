package engine

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/consensus/role"
)

// errSucceeded says that this node's cluster has a successor.
var errSucceeded = errors.New("this node's cluster was succeeded by another one")

// standDown keeps this node out of elections and writes for as long as its process runs, because the node at a member's
// address has proven to belong to a successor of this node's cluster. Otherwise the old members that return after a recovery
// would elect a leader, and two clusters would take writes.
//
// The address decides: a backup that is restored for a test at an address that no member has changes nothing here.
func standDown(n *Node, cluster, addr string) {
	if n.successor.CompareAndSwap(nil, cluster) {
		n.role.SetOutOfService(role.Succeeded, fmt.Sprintf("%v: the node at %s belongs to cluster %s, which was recovered or restored from cluster %s. "+
			"To have this node join the new cluster, stop it, empty its data directory %s and start it. To keep the old cluster instead, stop the new one, and then restart the old nodes",
			errSucceeded, addr, cluster, n.dir.Identity().Cluster, n.dir.Path))
	}
}

// successor has the id of the cluster that has succeeded a node's cluster, by a recovery or by restoring a backup.
type successor struct{ atomic.Value }

// Cluster returns the id, or "" if there is no such cluster.
func (s *successor) Cluster() string {
	id, _ := s.Load().(string)
	return id
}

// silence decides whether a node must not take part in Raft. It implements transport.Disk.
type silence core

// Check returns why the node must not lead, vote or acknowledge entries now, or nil.
func (s *silence) Check() error { return cmp.Or(s.succeeded(), s.store.Disk.Check()) }

// Failure returns why the node will never take part again, or nil.
func (s *silence) Failure() error { return cmp.Or(s.succeeded(), s.store.Disk.Failure()) }

func (s *silence) succeeded() error {
	if s.successor.Cluster() == "" {
		return nil
	}
	return errSucceeded
}
