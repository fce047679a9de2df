// Package fsm adapts the state machine in package kv to raft, and lets callers wait for a log
// index to be applied.
package fsm

import (
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

// FSM is the state machine that raft drives. As a raft.BatchingFSM, it also receives configuration
// changes, so its index covers all committed entries except no-ops and barriers. raft's own
// AppliedIndex may be ahead of it.
type FSM struct {
	State
	fatal func(error)

	decodeErr error // once set, no more entries may be applied; guarded by mu

	// ApplyingIndex is the index of the entry being applied, or 0 between batches.
	ApplyingIndex   atomic.Uint64
	ApplyingChanged syncs.Signal // notified whenever ApplyingIndex changes
	// Advanced is notified after entries are applied or a snapshot is installed.
	Advanced syncs.Signal

	BeforeApply atomic.Pointer[func()] // test hook for delaying ApplyBatch

	// RequiresTokens reports whether the cluster requires tokens. After a restart, it includes entries
	// that have not been applied yet. It changes before any later entry can be read.
	RequiresTokens atomic.Bool
	tokensIndex    uint64 // of the last kv.OpTokens in the log that the node started with

	loggedNames  sync.Map // name -> loggedName
	attempts     attemptTracker
	pendingViews map[uint64]*pendingView // keyed by log index; guarded by mu

	entry kv.Entry // scratch space; safe because raft calls ApplyBatch from a single goroutine

	ApplyDuration prometheus.Histogram // time taken to apply each command entry
}

var _ raft.BatchingFSM = (*FSM)(nil)

// New returns an empty FSM. If a log entry cannot be decoded, the FSM calls fatal, which must stop
// the node.
func New(fatal func(error)) *FSM {
	f := &FSM{fatal: fatal, ApplyDuration: prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "dengine_node_apply_duration_seconds",
		Help:    "Time taken to apply log entries. Each entry holds up to 1,024 writes.",
		Buckets: prometheus.ExponentialBuckets(0.000005, 4, 11), // up to 5 s
	})}

	f.attempts.pending = make(map[kv.Attempt]chan Outcome)
	f.pendingViews = make(map[uint64]*pendingView)
	f.waiters.byKey = make(map[watchKey]map[chan uint64]bool)
	f.waiters.prefixLengths = make(map[int]int)
	f.ReplaceState(new(kv.Machine))
	return f
}

// ApplyResult is the response that a raft.ApplyFuture returns for a log entry.
type ApplyResult struct {
	Results []kv.Result // one per command
	Err     error       // set if the entry could not be decoded
	Start   time.Time   // when we started applying the committed entry
}

// ApplyBatch implements raft.BatchingFSM. If an entry cannot be decoded, it stops the node and
// skips all later entries, since applying them would make the state diverge from the other nodes.
func (f *FSM) ApplyBatch(logs []*raft.Log) []any {
	if before := f.BeforeApply.Load(); before != nil {
		(*before)()
	}

	out := make([]any, len(logs))
	for i, l := range logs {
		f.ApplyingIndex.Store(l.Index)
		f.ApplyingChanged.Notify()
		out[i] = f.applyLog(l)
	}

	f.ApplyingIndex.Store(0)
	f.ApplyingChanged.Notify()
	f.publish()
	return out
}

// applyLog applies a single entry. We lock per entry so that reads don't have to wait for the whole
// batch.
func (f *FSM) applyLog(l *raft.Log) any {
	f.mu.Lock()
	defer f.mu.Unlock()
	defer f.capturePendingView()
	defer f.publishTokens()

	switch {
	case f.decodeErr != nil:
		return ApplyResult{Err: f.decodeErr}
	case l.Type != raft.LogCommand:
		f.machine.Advance(l.Index, l.Term)
		f.attempts.entryApplied(l.Term, nil, nil)
		return nil
	}

	f.appliedAt = time.Now()
	f.decodeErr = f.decode(l)
	if f.decodeErr != nil {
		f.fatal(f.decodeErr)
		return ApplyResult{Err: f.decodeErr}
	}

	results := make([]kv.Result, 0, len(f.entry.Commands))
	results = f.machine.Apply(l.Index, l.Term, &f.entry, results)
	f.attempts.entryApplied(l.Term, f.entry.Commands, results)
	clear(f.entry.Commands) // don't retain references to l.Data

	f.ApplyDuration.Observe(time.Since(f.appliedAt).Seconds())
	return ApplyResult{Results: results, Start: f.appliedAt}
}

// Preview returns an error if this version cannot decode the log entry, and notes what IsRemoved and
// RequiresTokens need to know about it. It must not be called once raft is running.
func (f *FSM) Preview(l *raft.Log) error {
	if l.Type != raft.LogCommand {
		return nil
	}
	defer func() { clear(f.entry.Commands) }() // don't retain references to l.Data
	if err := f.decode(l); err != nil {
		return err
	}

	for i := range f.entry.Commands {
		switch c := &f.entry.Commands[i]; {
		case c.Op == kv.OpMemberName:
			f.loggedNames.Store(string(c.Key), loggedName{l.Index, c.Allowed})
		case c.Op == kv.OpTokens && l.Index > f.Index.Load():
			f.tokensIndex = l.Index
			f.RequiresTokens.Store(c.Required)
		}
	}
	return nil
}

// publishTokens updates RequiresTokens, unless Preview has seen a later entry. f.mu must be held.
func (f *FSM) publishTokens() {
	if required := f.machine.RequiresTokens(); required != f.RequiresTokens.Load() && f.machine.Index() >= f.tokensIndex {
		f.RequiresTokens.Store(required)
	}
}

// A loggedName is the last decision about a member name in the log that the node started with.
type loggedName struct {
	index   uint64
	allowed bool
}

// IsRemoved reports whether name has been removed and not added again. After a restart, it includes
// entries that have not been applied yet, as raft's list of members does.
func (f *FSM) IsRemoved(name string) bool {
	if v, ok := f.loggedNames.Load(name); ok && v.(loggedName).index > f.Index.Load() {
		return !v.(loggedName).allowed
	}
	allowed, decided := f.NameAllowed(name)
	return decided && !allowed
}

func (f *FSM) decode(l *raft.Log) error {
	if err := kv.DecodeEntry(l.Data, &f.entry); err != nil {
		return fmt.Errorf("cannot read log entry %d: %w", l.Index, err)
	}
	return nil
}

// Apply implements raft.FSM.
func (f *FSM) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// publish records the machine's progress and wakes the callers of Await.
func (f *FSM) publish() {
	f.Format.Store(f.machine.Format())
	f.Term.Store(f.machine.Term())
	f.Index.Store(f.machine.Index())
	f.Advanced.Notify()
}

// Snapshot implements raft.FSM. It runs in constant time, and entries continue to be applied while
// raft writes the snapshot to disk.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) {
	if f.decodeErr != nil { // no lock needed, as raft calls Snapshot and ApplyBatch on the same goroutine
		return nil, f.decodeErr
	}
	return snapshot{f.View()}, nil
}

// Restore implements raft.FSM. The index and term are read from the snapshot.
func (f *FSM) Restore(r io.ReadCloser) error {
	defer r.Close()
	m, err := kv.ReadSnapshot(r)
	if err != nil {
		return fmt.Errorf("read snapshot: %w", err)
	}
	f.ReplaceState(m)
	return nil
}

// Machine returns the underlying state machine. It must not be called while anything else is using
// the FSM.
func (f *FSM) Machine() *kv.Machine { return f.machine }

// ReplaceState replaces the underlying state machine with m.
func (f *FSM) ReplaceState(m *kv.Machine) {
	f.mu.Lock()
	m.OnChange(f.keyChanged)
	f.machine = m
	f.publishTokens()
	f.mu.Unlock()

	f.attempts.skipAll(m.Term())
	f.publish()
	f.waiters.wakeAll()
}

// Await blocks until index has been applied. If ctx is done first, it returns the context's cause.
func (f *FSM) Await(ctx context.Context, index uint64) error {
	applied := func() bool { return f.Index.Load() >= index }
	if !applied() && !syncs.Await(ctx, applied, &f.Advanced) {
		return context.Cause(ctx)
	}
	return nil
}

// snapshot writes a view to raft's snapshot store.
type snapshot struct{ view *kv.View }

func (s snapshot) Persist(sink raft.SnapshotSink) error { return storage.WriteSnapshot(sink, s.view) }

func (s snapshot) Release() {}
