package storage

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/prometheus/client_golang/prometheus"
)

// ErrDiskStuck is returned while a write to the log takes longer than its limit, and while a leader
// steps aside because of its disk: see DiskWatch.
var ErrDiskStuck = errors.New("the disk is not responding")

// DiskWatch runs all writes to the log, and detects writes that hang or fail.
//
// raft sends heartbeats and empty appends from goroutines other than the one that writes. A leader
// whose disk is stalled would therefore stay leader forever. To prevent that, the transport calls Check
// and sends no such messages while the disk is stuck.
//
// Stepping aside helps only if the next leader's disk is faster, and cloud volumes are often throttled
// together. So the limit follows the disk. It is twice the duration of the last write, and each fast
// write halves it, down to the disk timeout. A leader steps aside at its first slow write. If the next
// leader is slow too, it stays, because writing its term and vote has just raised its limit. The limit
// is reset if a leader finds that a majority is faster: see NoteFasterMajority.
//
// DiskWatch never abandons a write that hangs. The write may still complete, and then the log would
// hold entries that raft does not know of.
type DiskWatch struct {
	timeout     time.Duration
	onRecovered func(took time.Duration, write string)

	writing syncs.Mutex               // serialises the writes, so that current is the write that hangs
	current atomic.Pointer[diskWrite] // nil if there is none
	limit   atomic.Int64              // after which a write counts as stuck, in ns
	stalls  atomic.Uint64
	failed  atomic.Pointer[error] // the first failure

	// WriteDuration measures the duration of the writes, including their fsync.
	WriteDuration prometheus.Histogram
	recent        recentWrites
	// slowestInTerm is the duration of the slowest write since BeginTerm, in ns.
	slowestInTerm atomic.Int64
}

type diskWrite struct {
	what  string
	began time.Time
}

// maxLimit caps the time limit for a write, as a multiple of the disk timeout.
const maxLimit = 10

// NewDiskWatch returns a DiskWatch that calls unstuck after each write that took longer than its limit.
func NewDiskWatch(timeout time.Duration, unstuck func(took time.Duration, write string)) *DiskWatch {
	took := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "dengine_node_fsync_duration_seconds",
		Help:    "Time taken to write log entries, the term and votes, including fsync.",
		Buckets: prometheus.ExponentialBuckets(0.0001, 2, 17), // to 6.5 s
	})
	w := &DiskWatch{timeout: timeout, onRecovered: unstuck, WriteDuration: took}
	w.limit.Store(int64(timeout))
	return w
}

// NoteFasterMajority is for a leader that has found the disks of a majority to be faster. It makes the
// disk timeout the limit again, including for the current write.
//
// A slow write may complete before the followers notice the silence, and the leader then stays. That is
// best after a single one. But if more follow, each would interrupt the service again. And if a write
// completes while the followers begin an election, the slow node would win it with its longer log.
// Therefore, once slow writes add up to two disk timeouts within a window of maxLimit disk timeouts, it
// returns an error that wraps ErrDiskStuck, and the leader must step aside.
func (w *DiskWatch) NoteFasterMajority() error {
	w.limit.Store(int64(w.timeout))
	var stalled time.Duration
	for _, took := range w.recentStalls() {
		stalled += took
	}
	if stalled >= 2*w.timeout {
		return fmt.Errorf("%w as quickly as a majority of the disks", ErrDiskStuck)
	}
	return nil
}

// LongestStall returns the duration of the slowest of the last 128 writes that completed within the last
// maxLimit disk timeouts. It returns 0 if that is less than the disk timeout.
func (w *DiskWatch) LongestStall() time.Duration {
	return slices.Max(append(w.recentStalls(), 0))
}

// recentStalls returns the durations of the recent writes that took at least the disk timeout, and
// completed within the last maxLimit disk timeouts.
func (w *DiskWatch) recentStalls() []time.Duration {
	isFast := func(took time.Duration) bool { return took < w.timeout }
	return slices.DeleteFunc(w.recent.sorted(maxLimit*w.timeout), isFast)
}

// Slowness returns by how much slow writes have raised the limit. It is 0 while the disk is fast.
func (w *DiskWatch) Slowness() time.Duration { return time.Duration(w.limit.Load()) - w.timeout }

// Do calls write as soon as all earlier writes have completed, and returns its error. what describes
// the write in messages, such as "append to the log". After a failure, Do returns that failure and
// no longer calls write.
func (w *DiskWatch) Do(what string, write func() error) error {
	w.writing.Lock()
	began := clock.Now()
	w.current.Store(&diskWrite{what, began})
	err := w.Failure()
	if err == nil {
		if err = write(); err != nil {
			err = fmt.Errorf("%s: %w", what, err)
			w.Fail(err)
		}
	}
	took := time.Since(began)
	w.slowestInTerm.Store(max(w.slowestInTerm.Load(), int64(took)))
	limit := time.Duration(w.limit.Load())
	w.limit.Store(int64(min(max(2*took, limit/2, w.timeout), maxLimit*w.timeout)))
	w.current.Store(nil)
	w.writing.Unlock()
	w.WriteDuration.Observe(took.Seconds())
	w.recent.add(took)
	if took >= w.timeout {
		w.stalls.Add(1)
	}
	if took >= limit {
		w.onRecovered(took, what)
	}
	return err
}

// Fail records a failure: from now on, the node writes, sends and accepts nothing. While the node
// stops, raft may believe that entries are in the log although writing the entries before them has
// failed. raft must not acknowledge such entries.
func (w *DiskWatch) Fail(err error) { w.failed.CompareAndSwap(nil, &err) }

// Failure returns the first failure, or nil.
func (w *DiskWatch) Failure() error {
	if err := w.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// Check returns Failure, or an error that wraps ErrDiskStuck while a write takes longer than its
// limit.
func (w *DiskWatch) Check() error {
	if err := w.Failure(); err != nil {
		return err
	}
	if d, what := w.stuck(); d > 0 {
		return fmt.Errorf("%w: a write (%s) has been pending for %v", ErrDiskStuck, what, d.Round(time.Millisecond))
	}
	return nil
}

// StuckFor returns how long the current write has taken so far if that exceeds its limit, or else
// 0.
func (w *DiskWatch) StuckFor() time.Duration {
	d, _ := w.stuck()
	return d
}

// WritingFor returns how long the current write has taken so far, or 0 if there is none.
func (w *DiskWatch) WritingFor() time.Duration {
	if c := w.current.Load(); c != nil {
		return time.Since(c.began)
	}
	return 0
}

// IsWriting reports whether a write is in progress that is not stuck.
func (w *DiskWatch) IsWriting() bool { return w.current.Load() != nil && w.StuckFor() == 0 }

// Stalls returns how many writes took longer than the timeout. The current write does not count.
func (w *DiskWatch) Stalls() uint64 { return w.stalls.Load() }

func (w *DiskWatch) stuck() (time.Duration, string) {
	c := w.current.Load()
	if c == nil {
		return 0, ""
	}
	if d := time.Since(c.began); d >= time.Duration(w.limit.Load()) {
		return d, c.what
	}
	return 0, ""
}

// BeginTerm notes that raft is about to write a new term, with which an election begins on this node.
func (w *DiskWatch) BeginTerm() { w.slowestInTerm.Store(0) }

// SlowestInTerm returns the duration of the slowest write since BeginTerm.
func (w *DiskWatch) SlowestInTerm() time.Duration { return time.Duration(w.slowestInTerm.Load()) }

// Recent returns the median and the maximum duration of recent writes: the last 128, if they completed
// within the last 5 minutes. Both are 0 if there was none.
func (w *DiskWatch) Recent() (median, longest time.Duration) {
	took := w.recent.sorted(recentAge)
	if len(took) == 0 {
		return 0, 0
	}
	return took[len(took)/2], took[len(took)-1]
}

// Which writes count as recent.
const (
	recentAge   = 5 * time.Minute
	recentCount = 128
)

// recentWrites is a ring buffer of the last writes.
type recentWrites struct {
	mu     sync.Mutex
	writes [recentCount]endedWrite
	next   int
}

type endedWrite struct {
	ended time.Time
	took  time.Duration
}

func (r *recentWrites) add(took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writes[r.next] = endedWrite{time.Now(), took}
	r.next = (r.next + 1) % recentCount
}

// sorted returns the durations of the writes that completed within age, the shortest first.
func (r *recentWrites) sorted(age time.Duration) []time.Duration {
	r.mu.Lock()
	writes := r.writes
	r.mu.Unlock()
	var took []time.Duration
	for _, w := range writes {
		if time.Since(w.ended) < age { // false for an unused place, whose time is zero
			took = append(took, w.took)
		}
	}
	slices.Sort(took)
	return took
}
