// Package lineage keeps two clusters on the same nodes from both accepting writes. It fences a cluster
// that has a successor, stops one that has a rival, and refuses a data directory that contradicts its
// cluster. See "Rival clusters" and "Successor clusters" in docs/internals/consensus.md.
//
// A Record holds what the node knows, and a Guard asks the other nodes. They are separate because
// the Raft port needs the former, and the latter needs the port. Both take effect through causes in
// package standing, and the rules for judging other nodes are in package membership.
package lineage

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"go.uber.org/zap"
)

// A Record holds the fence and the refusal that are stored in a data directory, and remembers when
// the cluster last had a leader. Its methods are safe for concurrent use.
type Record struct {
	cfg        RecordConfig
	fence      atomic.Pointer[Fence] // set if the cluster has been superseded
	ledAt      atomic.Uint64
	rejectOnce sync.Once
}

// RecordConfig configures a Record.
type RecordConfig struct {
	Dir         *datadir.Dir
	Incarnation string // identifies this run of the process
	Standing    *standing.Standing
	Fail        func(error) // stops the node
	Log         *zap.Logger
}

// OpenRecord loads what earlier runs have stored. The caller must call Close before it closes the
// directory.
func OpenRecord(cfg RecordConfig) (*Record, error) {
	f, err := ReadFence(cfg.Dir)
	if err != nil {
		return nil, err
	}

	r := &Record{cfg: cfg}
	r.fence.Store(f)
	cfg.Standing.When(standing.Fenced, "", r.IsFenced)
	return r, nil
}

// Close waits for any concurrent Reject to finish writing, and turns later calls into no-ops.
func (r *Record) Close() { r.rejectOnce.Do(func() {}) }

// IsFenced reports whether the node's cluster has been superseded.
func (r *Record) IsFenced() bool { return r.fence.Load() != nil }

// Successor returns the cluster that superseded this one, or nil if there is none.
func (r *Record) Successor() *peer.Succession {
	if f := r.fence.Load(); f != nil {
		return &f.Successor
	}
	return nil
}

// SuccessorCluster returns the successor's cluster id, or "" if there is none.
func (r *Record) SuccessorCluster() string {
	if s := r.Successor(); s != nil {
		return s.Cluster
	}
	return ""
}

// LedAt returns the value for membership.Neighbour.LedAt.
func (r *Record) LedAt() uint64 { return r.ledAt.Load() }

// RecordLeaderAt notes that the cluster had a leader at t. Only one goroutine may call it at a time.
func (r *Record) RecordLeaderAt(t time.Time) {
	r.ledAt.Store(max(r.ledAt.Load(), uint64(max(0, t.UnixMicro()))))
}

// CheckRecoverable returns an error if recovering the stopped node's directory d would supersede a
// cluster that has newer writes.
func CheckRecoverable(d *datadir.Dir) error { return cmp.Or(checkNotFenced(d), checkNotYielded(d)) }
