package raftlog

import (
	"context"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk"
)

// A Write describes one step on the disk. An append or a deletion can take several.
type Write struct {
	Op         string // for messages, such as "append to the log"
	Fsyncs     int
	Background bool // whether appends to the journal and votes can proceed in the meantime

	// Lock, if non-nil, must be held during the step. The Runner takes it, so that it can report a
	// step that is stuck behind one in the background.
	Lock sync.Locker
}

// A Runner carries out w by calling do, and returns its error. It lets the log's user time every
// write, and learn of those that fail in the background.
type Runner func(w Write, do func() error) error

// run is the default Runner.
func run(w Write, do func() error) error {
	if w.Lock != nil {
		w.Lock.Lock()
		defer w.Lock.Unlock()
	}
	return do()
}

// TransactionFsyncs is the number of fsyncs in a write to raft-boltdb. bbolt syncs a transaction's
// pages, and then the meta page that points to them.
const TransactionFsyncs = 2

const (
	opAppend     = "append to the log"
	opCheckpoint = "checkpoint the log's journal"
	opDelete     = "remove log entries"
	opEpoch      = "replace the journal's epoch"
	opSegment    = "start a segment of the log"
	opEnd        = "record the end of the log"
)

// transact runs a write to raft-boltdb that raft is waiting for. It calls do with boltMu held.
func (l *Log) transact(op string, do func() error) error {
	return l.run(Write{Op: op, Fsyncs: TransactionFsyncs, Lock: &l.boltMu}, do)
}

// transactInBackground is like transact, but does not hold up appends to the journal or votes.
func (l *Log) transactInBackground(op string, do func() error) error {
	return l.run(Write{Op: op, Fsyncs: TransactionFsyncs, Background: true, Lock: &l.boltMu}, do)
}

// EndSyncDelay is how long after an append to the journal the end marker is synced. Until then, a power
// failure can leave the marker unable to tell a damaged record from a torn one.
const EndSyncDelay = time.Second

// startBackgroundWrites starts the goroutines that follow up on appends to the journal. Each exits if
// a write fails, which the Runner has seen by then.
func (l *Log) startBackgroundWrites() {
	l.background.Go(func() { l.checkpointWhenDue(l.ctx) })
	l.background.Go(func() { l.syncEndAfterAppends(l.ctx) })
}

func (l *Log) checkpointWhenDue(ctx context.Context) {
	for receive(ctx, l.checkpointDue) {
		if l.needsCheckpoint() && l.transactInBackground(opCheckpoint, l.checkpoint) != nil {
			return
		}
	}
}

// syncEndAfterAppends waits longer on a slow disk, so that it takes at most a tenth of the disk's time.
func (l *Log) syncEndAfterAppends(ctx context.Context) {
	var took time.Duration
	for receive(ctx, l.appended) && clock.Sleep(ctx, min(max(EndSyncDelay, 10*took), 30*EndSyncDelay)) {
		start := clock.Now()
		if l.run(Write{Op: opEnd, Fsyncs: 1, Background: true}, func() error { return disk.SyncData(l.end.file) }) != nil {
			return
		}
		took = time.Since(start)
	}
}

// notify wakes up the goroutine that receives from c, now or once it has finished what it is doing.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// receive waits for notify, and returns false if ctx is done.
func receive(ctx context.Context, c <-chan struct{}) bool {
	select {
	case <-c:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
