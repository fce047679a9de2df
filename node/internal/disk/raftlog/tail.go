package raftlog

import (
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
	if left := journalBytes - position%journalBytes; size > left {
		position += left
	}
	return position, position+size-t.start <= journalBytes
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

// SetSnapshotIndex tells the log which entries a snapshot covers. It moves them out of the journal soon,
// because a damaged record keeps the node from starting, whereas such an entry in raft-boltdb does not.
func (l *Log) SetSnapshotIndex(index uint64) {
	l.snapshotIndex.Store(index)
	notify(l.checkpointDue)
}

// needsCheckpoint reports whether the journal is filling up, or has entries that a snapshot covers.
func (l *Log) needsCheckpoint() bool {
	logs, _ := l.tail.peek()
	return len(logs) > 0 && (logs[0].Index <= l.snapshotIndex.Load() || l.JournaledBytes() >= checkpointBytes)
}

// canJournal reports whether logs can go to the journal without waiting for a checkpoint.
func (l *Log) canJournal(logs []*raft.Log) bool {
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

// appendToJournal stores logs with a single fsync, unless it has to start an epoch after a truncation.
// The caller must hold appendMu.
func (l *Log) appendToJournal(logs []*raft.Log) error {
	if l.epoch == noEpoch {
		if err := l.transact(opEpoch, func() error { return l.setEpoch(newEpoch()) }); err != nil {
			return err
		}
	}
	if err := l.run(Write{Op: opAppend, Fsyncs: 1}, func() error { return l.writeRecord(logs) }); err != nil {
		return err
	}

	notify(l.appended)
	if l.needsCheckpoint() {
		notify(l.checkpointDue)
	}
	return nil
}

// writeRecord appends logs to the journal and syncs it. The caller must hold appendMu.
func (l *Log) writeRecord(logs []*raft.Log) error {
	l.record = encodeRecord(l.record, l.epoch, logs)
	size := int64(len(l.record))
	position, _ := l.tail.place(size)

	l.hasRecords = true
	if _, err := l.journal.WriteAt(l.record, position%journalBytes); err != nil {
		return err
	}
	if err := disk.SyncData(l.journal); err != nil {
		return err
	}

	l.tail.add(logs, position+size)
	return l.recordEnd(logs)
}

// checkpoint moves the journal's entries into raft-boltdb. The caller must hold boltMu. Appends to the
// journal can proceed in the meantime.
func (l *Log) checkpoint() error { return l.checkpointWith(nil) }

// checkpointWith is like checkpoint, but appends more in the same transaction. The caller must also
// hold appendMu unless more is empty.
func (l *Log) checkpointWith(more []*raft.Log) error {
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
