package raftlog

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"slices"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/raft"
)

// replayJournal loads the rows that only the journal holds into memory. It writes nothing.
func (l *Log) replayJournal(wrapSegment func(*os.File) io.ReaderAt) error {
	segments, err := l.segments.load(l.dir)
	if err != nil {
		return datadir.Unreadable(l.dir.Path, l.segments.dir, err)
	}
	if err := l.loadEpoch(); err != nil || l.epoch == noEpoch {
		return err
	}
	last, err := l.LastIndex()
	if err != nil {
		return err
	}

	path := l.dir.File(journalFileName)
	journaled := l.dir.Identity().Journaled()
	ring, err := readRing(path)
	if errors.Is(err, os.ErrNotExist) && !journaled { // StartJournal was interrupted, so there were no records
		return nil
	}
	if err != nil {
		return datadir.Unreadable(l.dir.Path, path, err)
	}

	var records [][]*raft.Log
	for _, record := range recordsAfter(last, ring, l.epoch, inRing) {
		records = append(records, record)
	}
	segments = slices.DeleteFunc(segments, func(id segmentID) bool { return id.epoch != l.epoch.hash() })
	for i := max(0, countUpTo(segments, last+1)-1); i < len(segments); i++ {
		id := segments[i]
		b, bad, err := readSegment(l.segments.path(id), wrapSegment)
		// Records that are lost from any other segment leave a gap. Those at the end could pass for torn.
		if err == nil && bad.err != nil && i == len(segments)-1 && bad.offset >= l.accountedBytes(id, b, last) {
			err = bad.err
		}
		if err != nil {
			return datadir.Unreadable(l.dir.Path, l.segments.path(id), err)
		}

		for offset, record := range recordsAfter(last, b, l.epoch, inSegment) {
			l.segments.add(id, toRows(record, id, offset)...)
			records = append(records, record)
		}
	}

	logs, err := joinRecords(last, records)
	next := last + uint64(len(logs)) + 1
	started := countUpTo(segments, next)
	l.suspects = append([]segmentID{{next, l.epoch.hash()}}, segments[max(0, started-1):started]...)
	if err == nil && started < len(segments) {
		err = gapError(segments[started].first, next)
	}
	if err != nil {
		return datadir.Damaged(l.dir.Path, l.endPaths(), err)
	}
	if len(logs) == 0 {
		return nil
	}

	if !journaled { // node.json is an older copy
		return datadir.Damaged(l.dir.Path, path, errors.New("it holds entries, but the format in node.json says that it is empty"))
	}
	l.tail.add(logs, recordBytes(logs))
	return nil
}

// countUpTo returns how many of segments, which must be in order, start at or before index.
func countUpTo(segments []segmentID, index uint64) int {
	n, _ := slices.BinarySearchFunc(segments, index+1, func(id segmentID, first uint64) int { return cmp.Compare(id.first, first) })
	return n
}

// endPaths names the files that could have held the record at which replay ended, for use in messages.
// If that is a missing segment with earlier records, only their rows know its name.
func (l *Log) endPaths() string {
	ids := slices.Clone(l.suspects)
	if ref, ok := l.lastReference(); ok {
		ids = append(ids, ref.segment)
	}

	var paths []string
	for _, id := range ids {
		paths = append(paths, l.segments.path(id))
	}
	slices.Sort(paths)
	return l.paths(slices.Compact(paths)...)
}

// lastReference returns the newest reference in raft-boltdb, if there is one.
func (l *Log) lastReference() (reference, bool) {
	index, _ := l.lastCheckpointed() // zero on error
	for row := new(raft.Log); l.getRow(index, row) == nil; index-- {
		if ref, ok := referenceIn(row); ok {
			return ref, true
		}
	}
	return reference{}, false
}

// accountedBytes returns how much of a segment cannot hide a record after index last, going by the
// references to it and the headers of its records.
func (l *Log) accountedBytes(id segmentID, file []byte, last uint64) (n int64) {
	if ref, ok := l.lastReference(); ok && ref.segment == id {
		n = ref.offset + ref.length
	}

	for at := 0; at+entriesOffset <= len(file); at += blockBytes {
		header := file[at : at+entriesOffset]
		if !bytes.HasPrefix(header, l.epoch[:]) {
			continue
		}
		switch first := binary.LittleEndian.Uint64(header[indexOffset:]); {
		case first <= last:
			n = max(n, int64(at)+indexOffset+int64(binary.LittleEndian.Uint32(header[lengthOffset:])))
		case first == last+1, decodeRecord(file[at:], l.epoch, inSegment) != nil: // which would reveal a gap
			n = max(n, int64(at))
		}
	}
	return n
}

// recordsAfter yields the intact records in file that have epoch e and start after index last, along
// with their offsets.
func recordsAfter(last uint64, file []byte, e epoch, p placement) iter.Seq2[int64, []*raft.Log] {
	return func(yield func(int64, []*raft.Log) bool) {
		for at := 0; at < len(file); at += blockBytes {
			record := decodeRecord(file[at:], e, p)
			if record != nil && record[0].Index > last && !yield(int64(at), record) {
				return
			}
		}
	}
}

// joinRecords returns the entries of records in order. Unless they follow index last without a gap, it
// returns those before the gap and an error.
func joinRecords(last uint64, records [][]*raft.Log) (logs []*raft.Log, err error) {
	slices.SortFunc(records, func(a, b []*raft.Log) int { return cmp.Compare(a[0].Index, b[0].Index) })
	for _, record := range records {
		if next := last + uint64(len(logs)) + 1; record[0].Index != next {
			return logs, gapError(record[0].Index, next)
		}
		logs = append(logs, record...)
	}
	return logs, nil
}

func gapError(found, want uint64) error {
	return fmt.Errorf("the log continues with entry %d instead of entry %d", found, want)
}
