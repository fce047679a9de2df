// Package fsm adapts the state machine in package kv to raft, and lets callers wait for a log
// index to be applied.
package fsm

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

// FSM is raft's view of the state machine. raft passes lists of members to it too
// (raft.BatchingFSM), so its index covers all committed entries except no-ops and barriers. raft's
// own AppliedIndex may be ahead.
type FSM struct {
	State
	fatal func(error)

	broken error // an entry could not be read, so no later entry may be applied; guarded by mu

	// ApplyingIndex is the index of the entry that is being applied, or 0 between two batches.
	ApplyingIndex   atomic.Uint64
	ApplyingChanged syncs.Signal // notified at each change of ApplyingIndex
	// Advanced is notified when entries have been applied, or a snapshot was installed.
	Advanced syncs.Signal

	BeforeApply atomic.Pointer[func()] // tests use it to delay the next entries

	attempts     attempts
	awaitedViews map[uint64]*awaitedView // by log index; guarded by mu

	entry kv.Entry // reused for each entry; raft calls ApplyBatch from one goroutine

	ApplyDuration prometheus.Histogram // of each entry with commands
}

var _ raft.BatchingFSM = (*FSM)(nil)

// New returns an FSM with an empty state. It calls fatal if a log entry cannot be read: the node
// must then stop.
func New(fatal func(error)) *FSM {
	f := &FSM{fatal: fatal, ApplyDuration: prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "dengine_node_apply_duration_seconds",
		Help:    "Time taken to apply log entries. Each entry holds up to 1,024 writes.",
		Buckets: prometheus.ExponentialBuckets(0.000005, 4, 11), // to 5 s
	})}
	f.attempts.pending = make(map[kv.Attempt]chan Outcome)
	f.awaitedViews = make(map[uint64]*awaitedView)
	f.waiters.bySubject = make(map[subject]map[chan struct{}]bool)
	f.waiters.lengths = make(map[int]int)
	f.ReplaceState(new(kv.Machine))
	return f
}

// Applied is what raft's future returns for a log entry.
type Applied struct {
	Results []kv.Result // one for each command
	Err     error       // the entry could not be read
	Began   time.Time   // when the entry, which was committed then, began to be applied
}

// ApplyBatch implements raft.BatchingFSM. If an entry cannot be read, the node stops, and no later
// entry is applied: the state would differ from that of the other nodes.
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

// applyLog applies one entry. It holds the lock for that entry alone, so reads do not wait for the
// whole batch.
func (f *FSM) applyLog(l *raft.Log) any {
	f.mu.Lock()
	defer f.mu.Unlock()
	defer f.takeAwaitedView()
	switch {
	case f.broken != nil:
		return Applied{Err: f.broken}
	case l.Type != raft.LogCommand:
		f.machine.Advance(l.Index, l.Term)
		f.attempts.applied(l.Term, nil, nil)
		return nil
	}
	f.appliedAt = time.Now()
	f.broken = f.decode(l)
	if f.broken != nil {
		f.fatal(f.broken)
		return Applied{Err: f.broken}
	}
	results := make([]kv.Result, 0, len(f.entry.Commands))
	results = f.machine.Apply(l.Index, l.Term, &f.entry, results)
	f.attempts.applied(l.Term, f.entry.Commands, results)
	clear(f.entry.Commands) // they refer to the log's data
	f.ApplyDuration.Observe(time.Since(f.appliedAt).Seconds())
	return Applied{Results: results, Began: f.appliedAt}
}

// CheckReadable returns an error if this version cannot read a log entry. It may be called only
// before raft runs.
func (f *FSM) CheckReadable(l *raft.Log) error {
	if l.Type != raft.LogCommand {
		return nil
	}
	err := f.decode(l)
	clear(f.entry.Commands) // they refer to the log's data
	return err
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

// Snapshot implements raft.FSM. It takes constant time. raft writes the view to disk while entries
// are applied.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) {
	if f.broken != nil { // needs no lock, because raft calls Snapshot and ApplyBatch on one goroutine
		return nil, f.broken
	}
	return snapshot{f.View()}, nil
}

// Restore implements raft.FSM. The index and the term are in the snapshot.
func (f *FSM) Restore(r io.ReadCloser) error {
	defer r.Close()
	m, err := kv.ReadSnapshot(r)
	if err != nil {
		return fmt.Errorf("read snapshot: %w", err)
	}
	f.ReplaceState(m)
	return nil
}

// Machine returns the state itself. It may be called only if nothing else uses the FSM any more.
func (f *FSM) Machine() *kv.Machine { return f.machine }

// ReplaceState replaces the state.
func (f *FSM) ReplaceState(m *kv.Machine) {
	f.mu.Lock()
	m.OnChange(f.waiters.changed)
	f.machine = m
	f.mu.Unlock()
	f.attempts.skip(m.Term())
	f.publish()
	f.waiters.wakeAll()
}

// Await blocks until an index is applied. If ctx is done first, Await returns its cause.
func (f *FSM) Await(ctx context.Context, index uint64) error {
	isApplied := func() bool { return f.Index.Load() >= index }
	if !isApplied() && !syncs.Await(ctx, isApplied, &f.Advanced) {
		return context.Cause(ctx)
	}
	return nil
}

// snapshot writes a view to raft's snapshot store.
type snapshot struct{ view *kv.View }

func (s snapshot) Persist(sink raft.SnapshotSink) error { return storage.WriteSnapshot(sink, s.view) }

func (s snapshot) Release() {}
