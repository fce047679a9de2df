package storage

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/prometheus/client_golang/prometheus"
)

// ErrDiskStalled is returned while a log write is over its time limit, or while a leader is stepping
// aside because its disk is slow; see DiskWatch.
var ErrDiskStalled = errors.New("the disk is not responding")

// DiskWatch runs all log writes and detects when they hang or fail.
//
// raft sends heartbeats and empty appends independently of the goroutine that writes, so a leader
// with a stalled disk would never be replaced. To prevent this, the transport calls Check and
// suppresses those messages while the disk is stalled.
//
// Stepping aside only helps if the next leader has a faster disk, and cloud volumes are often
// throttled together, so the time limit is adaptive. A slow write raises it to twice that write's
// duration, and each fast write halves it, down to the disk timeout. A leader thus steps aside on
// its first slow write, but an equally slow successor stays on, because writing its term and vote
// has just raised its limit. The limit is reset if the leader finds that a majority is faster; see
// ReportFasterMajority.
//
// A hung write is never abandoned. It could still complete, leaving entries in the log that raft
// does not know about.
type DiskWatch struct {
	timeout     time.Duration
	onRecovered func(took time.Duration, write string)

	writeMu syncs.Mutex               // serialises writes, so a hung write is always the current one
	current atomic.Pointer[diskWrite] // write in progress, or nil
	limit   atomic.Int64              // nanoseconds before a write is considered stuck
	stalls  atomic.Uint64
	failed  atomic.Pointer[error] // first error, if any

	// WriteDuration records write latencies, including fsync.
	WriteDuration prometheus.Histogram
	recent        recentWrites
	// slowestInTerm is the highest write latency since BeginTerm, in nanoseconds.
	slowestInTerm atomic.Int64
}

type diskWrite struct {
	op    string
	start time.Time
}

// maxLimitFactor caps the adaptive time limit at this multiple of the disk timeout.
const maxLimitFactor = 10

// NewDiskWatch returns a DiskWatch that calls onRecovered after each write that exceeded the time
// limit, unless the node gave up on it in order to stop.
func NewDiskWatch(timeout time.Duration, onRecovered func(took time.Duration, write string)) *DiskWatch {
	histogram := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "dengine_node_fsync_duration_seconds",
		Help:    "Time taken to write log entries, the term and votes, including fsync.",
		Buckets: prometheus.ExponentialBuckets(0.0001, 2, 17), // up to 6.5s
	})
	w := &DiskWatch{timeout: timeout, onRecovered: onRecovered, WriteDuration: histogram}
	w.limit.Store(int64(timeout))
	return w
}

// ReportFasterMajority is called when the leader finds that a majority of the nodes have faster
// disks. It resets the time limit to the disk timeout, including for the write in progress.
//
// If a slow write completes before the followers time out, the leader stays on. That is the best
// outcome for a one-off stall, but repeated stalls would keep interrupting service. And if a write
// completed just as the followers started an election, the slow node would win because of its
// longer log. So once slow writes add up to two disk timeouts within a window of maxLimitFactor
// disk timeouts, ReportFasterMajority returns an error wrapping ErrDiskStalled, and the leader must
// step aside.
func (w *DiskWatch) ReportFasterMajority() error {
	w.limit.Store(int64(w.timeout))

	var stalled time.Duration
	for _, took := range w.recentStalls() {
		stalled += took
	}
	if stalled >= 2*w.timeout {
		return fmt.Errorf("%w as quickly as a majority of the disks", ErrDiskStalled)
	}
	return nil
}

// LongestStall returns the duration of the slowest recent write, or zero if none reached the disk
// timeout. It considers up to 128 writes from the last maxLimitFactor disk timeouts.
func (w *DiskWatch) LongestStall() time.Duration {
	return slices.Max(append(w.recentStalls(), 0))
}

// recentStalls returns the durations of recent writes that reached the disk timeout. It looks back
// at most maxLimitFactor disk timeouts.
func (w *DiskWatch) recentStalls() []time.Duration {
	isFast := func(took time.Duration) bool { return took < w.timeout }
	return slices.DeleteFunc(w.recent.sorted(maxLimitFactor*w.timeout), isFast)
}

// Slowness returns how far slow writes have pushed the time limit above the disk timeout. It is
// zero while the disk is fast.
func (w *DiskWatch) Slowness() time.Duration { return time.Duration(w.limit.Load()) - w.timeout }

// Do waits for earlier writes to finish, then calls write and returns its error. op describes the
// write in messages, for example "append to the log". After a failure, Do returns the original
// error without calling write.
func (w *DiskWatch) Do(op string, write func() error) error { return w.do(op, 2, write) }

// doLogWrite is like Do, but for a write that the log describes.
func (w *DiskWatch) doLogWrite(lw raftlog.Write, write func() error) error {
	switch {
	case lw.Background:
		if lw.Lock != nil {
			lw.Lock.Lock()
			defer lw.Lock.Unlock()
		}
		return w.doInBackground(lw.Op, write)
	case lw.Lock == nil:
		// This takes only half as long as a transaction in raft-boltdb, which may come next.
		return w.do(lw.Op, 4, write)
	}

	// Waiting for a write in the background counts as a stall, but not towards this write's duration.
	return w.do(lw.Op, 2, func() error {
		lw.Lock.Lock()
		defer lw.Lock.Unlock()
		w.current.Store(&diskWrite{lw.Op, clock.Now()})
		if err := w.Failure(); err != nil {
			return err
		}
		return write()
	})
}

// do implements Do, and raises the time limit to headroom times the duration of the write.
func (w *DiskWatch) do(op string, headroom time.Duration, write func() error) error {
	w.writeMu.Lock()
	w.current.Store(&diskWrite{op, clock.Now()})

	err := w.attempt(op, write)

	took := time.Since(w.current.Load().start)
	w.slowestInTerm.Store(max(w.slowestInTerm.Load(), int64(took)))
	limit := time.Duration(w.limit.Load())
	w.limit.Store(int64(min(max(headroom*took, limit/2, w.timeout), maxLimitFactor*w.timeout)))
	w.current.Store(nil)
	w.writeMu.Unlock()

	w.WriteDuration.Observe(took.Seconds())
	w.recent.add(took)
	if took >= w.timeout {
		w.stalls.Add(1)
	}
	if took >= limit && !errors.Is(err, raftlog.ErrClosed) {
		w.onRecovered(took, op)
	}
	return err
}

// doInBackground is like Do, but neither waits for other writes nor delays them. If write hangs, it is
// only reported as a stall once another write waits for it, since the node works normally until then.
func (w *DiskWatch) doInBackground(op string, write func() error) error {
	start := clock.Now()
	err := w.attempt(op, write)

	took := time.Since(start)
	if took >= w.timeout {
		w.stalls.Add(1)
	}
	if took >= time.Duration(w.limit.Load()) && !errors.Is(err, raftlog.ErrClosed) {
		w.onRecovered(took, op)
	}
	return err
}

// attempt calls write unless there has been a failure, and records its error as one.
func (w *DiskWatch) attempt(op string, write func() error) error {
	if err := w.Failure(); err != nil {
		return err
	}
	if err := write(); err != nil {
		err = fmt.Errorf("%s: %w", op, err)
		w.Fail(err)
		return err
	}
	return nil
}

// Fail records a permanent failure, after which the node does not write, send or accept anything.
// During the shutdown that follows, raft may believe that entries are in the log even though
// earlier ones failed to be written, and it must not acknowledge them.
func (w *DiskWatch) Fail(err error) { w.failed.CompareAndSwap(nil, &err) }

// Failure returns the first recorded failure, or nil if there is none.
func (w *DiskWatch) Failure() error {
	if err := w.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// Check returns the recorded failure, if any, or an error wrapping ErrDiskStalled if the current
// write is over the time limit.
func (w *DiskWatch) Check() error {
	if err := w.Failure(); err != nil {
		return err
	}
	if d, op := w.currentStall(); d > 0 {
		return fmt.Errorf("%w: a write (%s) has been pending for %v", ErrDiskStalled, op, d.Round(time.Millisecond))
	}
	return nil
}

// StalledFor returns how long the current write has been running if it is over the time limit, and
// zero otherwise.
func (w *DiskWatch) StalledFor() time.Duration {
	d, _ := w.currentStall()
	return d
}

// WritingFor returns how long the current write has been running, or zero if there is none.
func (w *DiskWatch) WritingFor() time.Duration {
	if c := w.current.Load(); c != nil {
		return time.Since(c.start)
	}
	return 0
}

// IsWriting reports whether a write is in progress and not stalled.
func (w *DiskWatch) IsWriting() bool { return w.current.Load() != nil && w.StalledFor() == 0 }

// Stalls returns the number of finished writes that exceeded the disk timeout.
func (w *DiskWatch) Stalls() uint64 { return w.stalls.Load() }

func (w *DiskWatch) currentStall() (time.Duration, string) {
	c := w.current.Load()
	if c == nil {
		return 0, ""
	}
	if d := time.Since(c.start); d >= time.Duration(w.limit.Load()) {
		return d, c.op
	}
	return 0, ""
}

// BeginTerm is called when raft is about to write a new term, which marks the start of an election
// on this node.
func (w *DiskWatch) BeginTerm() { w.slowestInTerm.Store(0) }

// SlowestInTerm returns the duration of the slowest write since BeginTerm.
func (w *DiskWatch) SlowestInTerm() time.Duration { return time.Duration(w.slowestInTerm.Load()) }

// Recent returns the median and maximum latency of the last 128 writes, ignoring any more than 5
// minutes old. Both are zero if there are no such writes.
func (w *DiskWatch) Recent() (median, longest time.Duration) {
	took := w.recent.sorted(recentAge)
	if len(took) == 0 {
		return 0, 0
	}
	return took[len(took)/2], took[len(took)-1]
}

// Limits on the age and number of writes that are considered recent.
const (
	recentAge   = 5 * time.Minute
	recentCount = 128
)

// recentWrites is a ring buffer of the most recent writes.
type recentWrites struct {
	mu     sync.Mutex
	writes [recentCount]finishedWrite
	next   int
}

type finishedWrite struct {
	finishedAt time.Time
	duration   time.Duration
}

func (r *recentWrites) add(took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writes[r.next] = finishedWrite{time.Now(), took}
	r.next = (r.next + 1) % recentCount
}

// sorted returns the durations of the writes that finished less than maxAge ago, in ascending
// order.
func (r *recentWrites) sorted(maxAge time.Duration) []time.Duration {
	r.mu.Lock()
	writes := r.writes
	r.mu.Unlock()

	var durations []time.Duration
	for _, w := range writes {
		if time.Since(w.finishedAt) < maxAge { // also skips unused slots, which have a zero time
			durations = append(durations, w.duration)
		}
	}
	slices.Sort(durations)
	return durations
}
