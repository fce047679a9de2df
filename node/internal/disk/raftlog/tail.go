package raftlog

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/hashicorp/raft"
)

const (
	// maxRingRecordBytes is the size above which writing an append twice costs more than growing a file.
	maxRingRecordBytes = 32 << 10
	// segmentDiscount is how many bytes in a segment count as one byte of the ring; see ringBytes.
	segmentDiscount = 32
	// checkpointBytes is how much of the journal must be in use for a checkpoint to be due. The rest
	// takes the appends that arrive during the checkpoint.
	checkpointBytes = 512 << 10
)

// A tail holds the rows of the entries that are in the journal but not in raft-boltdb, and tracks the part
// of the ring that they take. There are only such entries while raft-boltdb has the one before them.
type tail struct {
	open atomic.Bool // whether the journal accepts records

	mu   sync.Mutex
	logs []*raft.Log // consecutive rows, oldest first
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

// ringBytes returns how much of the ring a record of logs takes, and where the record belongs. One that
// goes to a segment still takes some, so that a single limit bounds the rows in memory, the space that
// they need in raft-boltdb, and the records that startup replays.
func ringBytes(logs []*raft.Log) (int64, placement) {
	size := recordBytes(logs)
	if size <= maxRingRecordBytes {
		return size, inRing
	}

	var rows int64
	for _, entry := range logs {
		rows += entryBytes(entry)
		if len(entry.Data) > maxRowDataBytes {
			rows -= int64(len(entry.Data)) - referenceBytes
		}
	}
	return roundUpToBlock(max(rows, size/segmentDiscount)), inSegment
}

// canJournal reports whether logs can go to the journal without waiting for a checkpoint.
func (l *Log) canJournal(logs []*raft.Log) bool {
	size, _ := ringBytes(logs)
	if _, fits := l.tail.place(size); !fits || !l.tail.open.Load() {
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

// appendToJournal stores logs with a single fsync, unless it has to start an epoch or a segment. The
// caller must hold appendMu.
func (l *Log) appendToJournal(logs []*raft.Log) error {
	if l.epoch == noEpoch {
		if err := l.transact(opEpoch, func() error { return l.setEpoch(newEpoch()) }); err != nil {
			return err
		}
	}

	size, p := ringBytes(logs)
	if p == inSegment {
		if err := l.prepareSegment(logs[0].Index); err != nil {
			return err
		}
		if l.segment == nil {
			return l.appendToBolt(logs)
		}
	}
	if err := l.run(Write{Op: opAppend, Fsyncs: 1}, func() error { return l.writeRecord(logs, size, p) }); err != nil {
		return err
	}

	notify(l.appended)
	if l.needsCheckpoint() {
		notify(l.checkpointDue)
	}
	return nil
}

// appendToBolt stores logs in raft-boltdb, along with the journal's rows. The caller must hold appendMu.
func (l *Log) appendToBolt(logs []*raft.Log) error {
	return l.transact(opAppend, func() error {
		if err := l.checkpointWith(logs); err != nil {
			return err
		}
		return l.recordEnd(logs)
	})
}

// writeRecord appends logs to the journal and syncs it. size and p come from ringBytes. The caller must
// hold appendMu.
func (l *Log) writeRecord(logs []*raft.Log, size int64, p placement) (err error) {
	position, _ := l.tail.place(size)
	l.hasRecords = true
	if p == inSegment {
		err = l.writeToSegment(logs)
	} else {
		err = l.retryWhileFull(func() error { return l.writeToRing(logs, position) })
	}
	if err != nil {
		return err
	}

	l.tail.add(logs, position+size)
	return l.recordEnd(logs)
}

func (l *Log) writeToRing(logs []*raft.Log, position int64) error {
	l.record, _ = encodeRecord(l.record, l.epoch, logs, inRing)
	if _, err := l.journal.WriteAt(l.record, position%journalBytes); err != nil {
		return err
	}
	return disk.SyncData(l.journal)
}

// checkpoint moves the journal's rows into raft-boltdb. The caller must hold boltMu. Appends to the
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
