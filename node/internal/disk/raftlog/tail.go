package raftlog

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/hashicorp/raft"
)

const (
	// maxRecordBytes is the size above which writing an append twice costs more than a second fsync.
	maxRecordBytes = 256 << 10
	// checkpointBytes is how much of the journal must be in use for a checkpoint to be due. The rest
	// takes the appends that arrive during the checkpoint.
	checkpointBytes = 512 << 10
)

// A tail holds the entries that are in the journal but not in raft-boltdb, and tracks the part of the
// ring that they occupy. There are only such entries while raft-boltdb has the one before them.
type tail struct {
	open atomic.Bool // whether the journal accepts records

	mu   sync.Mutex
	logs []*raft.Log // consecutive entries with their checksums, oldest first
	// The entries' records lie between these positions, which keep growing from lap to lap.
	start, end int64
}

// place returns the position for the next record, and reports whether it fits into the ring.
func (t *tail) place(size int64) (position int64, fits bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	position = t.end
	if left := JournalBytes - position%JournalBytes; size > left {
		position += left
	}
	return position, position+size-t.start <= JournalBytes
}

// add appends the entries of a synced record that ends at the given position.
func (t *tail) add(logs []*raft.Log, end int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.logs = append(t.logs, logs...)
	t.end = end
}

// peek returns the entries, which must not be modified, and the position after their records.
func (t *tail) peek() (logs []*raft.Log, end int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.logs, t.end
}

// drop removes the first n entries, whose records end at the given position.
func (t *tail) drop(n int, end int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.logs = slices.Clone(t.logs[n:]) // don't let the backing array keep the others alive
	t.start = end
}

// get returns the entry at index, or nil if the tail does not hold it.
func (t *tail) get(index uint64) *raft.Log {
	logs, _ := t.peek()
	if len(logs) == 0 || index < logs[0].Index || index-logs[0].Index >= uint64(len(logs)) {
		return nil
	}
	return logs[index-logs[0].Index]
}

// JournaledBytes returns how much of the journal awaits a checkpoint.
func (l *Log) JournaledBytes() uint64 {
	l.tail.mu.Lock()
	defer l.tail.mu.Unlock()
	return uint64(l.tail.end - l.tail.start)
}

// CheckpointedIndex returns the index that the journal's entries follow, or math.MaxUint64 if it has
// none. raft-boltdb must keep that entry, so deleting it takes a checkpoint.
func (l *Log) CheckpointedIndex() uint64 {
	logs, _ := l.tail.peek()
	if len(logs) == 0 {
		return math.MaxUint64
	}
	return logs[0].Index - 1
}

// CheckpointDue reports whether the caller should run Checkpoint in the background.
func (l *Log) CheckpointDue() bool { return l.JournaledBytes() >= checkpointBytes }

// CanJournal reports whether StoreLogs would write logs to the journal, with a single fsync and
// without waiting for a checkpoint.
func (l *Log) CanJournal(logs []*raft.Log) bool {
	size := recordBytes(logs)
	if _, fits := l.tail.place(size); !fits || size > maxRecordBytes || !l.tail.open.Load() {
		return false
	}

	// Replay can only continue a log from its last entry. A failed read will fail the append, too.
	last, err := l.LastIndex()
	if err != nil || last == 0 {
		return false
	}
	for i, entry := range logs {
		if entry.Index != last+1+uint64(i) {
			return false
		}
	}
	return true
}

// writeRecord appends logs to the journal and syncs it. The caller must hold appendMu.
func (l *Log) writeRecord(logs []*raft.Log) error {
	l.record = encodeRecord(l.record, l.epoch, logs)
	size := int64(len(l.record))
	position, _ := l.tail.place(size)

	l.epochUsed = true
	if _, err := l.journal.WriteAt(l.record, position%JournalBytes); err != nil {
		return err
	}
	if err := disk.SyncData(l.journal); err != nil {
		return err
	}

	l.tail.add(logs, position+size)
	return nil
}

// Checkpoint moves the journal's entries into raft-boltdb. Appends to the journal can proceed in the
// meantime.
func (l *Log) Checkpoint() error { return l.checkpoint(nil) }

// checkpoint stores the journal's entries, followed by more, in one transaction. The caller must hold
// appendMu unless more is empty.
func (l *Log) checkpoint(more []*raft.Log) error {
	l.checkpointMu.Lock()
	defer l.checkpointMu.Unlock()

	journaled, end := l.tail.peek()
	logs := slices.Concat(journaled, more)
	if len(logs) == 0 {
		return nil
	}
	if err := l.update(func() error { return l.bolt.StoreLogs(logs) }); err != nil {
		return err
	}

	l.tail.drop(len(journaled), end)
	return nil
}
