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
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"go.uber.org/zap"
)

// A Record holds what a data directory stores about its lineage: the fence, the refusal and whether
// it may still yield. It also remembers when the cluster last had a leader.
// Its methods are safe for concurrent use.
type Record struct {
	cfg        RecordConfig
	fence      atomic.Pointer[Fence] // set if the cluster has been superseded
	ledAt      atomic.Uint64
	rejectOnce sync.Once

	mayYield atomic.Bool // see BeforeActing
	mu       sync.Mutex  // held while BeforeActing or yield writes
	closed   bool        // the node has stopped or yielded, so it must not act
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

	// An idle successor starts over, so that balancers don't hear of its lineage before it has asked
	// its predecessor.
	if err := cfg.Dir.Update(func(i *datadir.Identity) { i.Unserved = i.Unserved || i.Idle }); err != nil {
		return nil, err
	}

	r := &Record{cfg: cfg}
	r.mayYield.Store(cfg.Dir.Identity().Unserved)
	r.fence.Store(f)
	cfg.Standing.When(standing.Fenced, "", r.IsFenced)
	return r, nil
}

// Close waits for any concurrent Reject or BeforeActing to finish writing, and keeps later calls from
// writing.
func (r *Record) Close() {
	r.rejectOnce.Do(func() {})

	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
}

// markServed lets a successor report its lineage to balancers for the rest of this run.
func (r *Record) markServed() error {
	return r.cfg.Dir.Update(func(i *datadir.Identity) {
		i.Idle = i.Idle || i.Unserved
		i.Unserved = false
	})
}

// BeforeActing durably records that a successor must never yield to its predecessor again. It must
// succeed before the node logs a client's write, admits a member or proves its succession. Only the
// first call on a successor writes anything. If that fails, the node stops.
func (r *Record) BeforeActing() error {
	if !r.mayYield.Load() {
		return nil
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return outcome.ErrClosed
	}

	err := r.cfg.Dir.Update(func(i *datadir.Identity) { i.Unserved, i.Idle, i.Abandoned = false, false, nil })
	if err != nil {
		r.cfg.Fail(err)
		return fmt.Errorf("%w: %w", outcome.ErrClosed, err)
	}
	r.mayYield.Store(false)
	return nil
}

// yield is like Reject, but does nothing if the node has acted, as a client's write can make it do at any
// time. Otherwise, BeforeActing fails from now on.
func (r *Record) yield(cause error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mayYield.Load() {
		r.closed = true
		r.Reject(cause)
	}
}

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
