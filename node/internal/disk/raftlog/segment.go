package raftlog

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/hashicorp/raft"
)

// This file writes records to segments, and reads the data that rows refer to. docs/internals/state.md
// describes their format.

const (
	// segmentBytes is the size at which a segment takes no more records. On a disk with less than
	// minSegmentsFree times that much free space, segments are smaller, because one entry can pin a whole one.
	segmentBytes    = 16 << 20
	minSegmentsFree = 16
	// maxRowDataBytes is the most data that a row holds itself if its entry is in a segment.
	maxRowDataBytes = 1 << 10

	referenceBytes = 4*8 + 4

	// retryDelay is how often a read or write tries again while there are no descriptors or no space.
	retryDelay = 10 * time.Millisecond
)

// A segmentID identifies a segment by the first entry that was written to it.
type segmentID struct {
	first uint64
	epoch uint64 // a hash, because file names appear in messages and the epoch must stay secret
}

func (e epoch) hash() uint64 {
	sum := sha256.Sum256(e[:])
	return binary.LittleEndian.Uint64(sum[:])
}

// A reference locates an entry's data.
type reference struct {
	segment        segmentID
	offset, length int64
}

// encode returns r followed by a checksum. That also covers the entry's term, which is thus known even if
// the segment is lost.
func (r reference) encode(term uint64) []byte {
	b := make([]byte, 0, referenceBytes)
	for _, n := range []uint64{r.segment.first, r.segment.epoch, uint64(r.offset), uint64(r.length)} {
		b = binary.LittleEndian.AppendUint64(b, n)
	}
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(binary.LittleEndian.AppendUint64(b, term), castagnoli))
}

// referenceIn returns the reference that row holds in place of its data. ok is false if it holds none,
// or a damaged one. The entry's checksum cannot match in that case.
func referenceIn(row *raft.Log) (r reference, ok bool) {
	tag := len(row.Extensions) - checksumBytes
	if tag < 0 || row.Extensions[tag] != referenceTag || len(row.Data) != referenceBytes {
		return r, false
	}

	field := func(i int) uint64 { return binary.LittleEndian.Uint64(row.Data[8*i:]) }
	r = reference{segmentID{field(0), field(1)}, int64(field(2)), int64(field(3))}
	return r, bytes.Equal(r.encode(row.Term), row.Data)
}

// toRows turns the entries of the record at offset into the rows that a checkpoint stores, which share
// no memory with the record. It returns their extents, which together cover the record.
func toRows(logs []*raft.Log, id segmentID, offset int64) []extent {
	end := offset + recordBytes(logs)
	extents := make([]extent, len(logs))
	at := offset + entriesOffset
	for i, entry := range logs {
		ref := reference{id, at + entryDataOffset, int64(len(entry.Data))}
		extents[i] = extent{entry.Index, at, at + entryBytes(entry)}
		at = extents[i].to

		entry.Extensions = bytes.Clone(entry.Extensions)
		if ref.length <= maxRowDataBytes {
			entry.Data = bytes.Clone(entry.Data)
			continue
		}
		entry.Data = ref.encode(entry.Term)
		entry.Extensions[len(entry.Extensions)-checksumBytes] = referenceTag
	}

	extents[0].from = offset
	extents[len(logs)-1].to = end
	return extents
}

// resolve turns a row into its entry, and verifies it. If the problem may lie in a segment, the error is
// an *os.PathError.
func (l *Log) resolve(index uint64, entry *raft.Log) error {
	ref, ok := referenceIn(entry)
	if !ok {
		return verifyChecksum(index, entry, checksumTag)
	}

	path := l.segments.path(ref.segment)
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close() // read-only

	entry.Data = make([]byte, ref.length)
	if _, err := f.ReadAt(entry.Data, ref.offset); errors.Is(err, io.EOF) {
		return &os.PathError{Op: "read", Path: path, Err: errors.New("the segment is truncated")}
	} else if err != nil {
		return err
	}
	if err := verifyChecksum(index, entry, referenceTag); err != nil {
		return &os.PathError{Op: "read", Path: path, Err: err}
	}
	return nil
}

// isAnyOf reports whether err wraps one of errnos.
func isAnyOf(err error, errnos ...syscall.Errno) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && slices.Contains(errnos, errno)
}

// prepareSegment makes sure that there is an open segment with room for a record that starts at index
// first. If the system lacks the resources for a new one, it leaves none open and returns nil, since
// raft-boltdb can still take the append. The caller must hold appendMu.
func (l *Log) prepareSegment(first uint64) error {
	if _, size := l.segments.end(); l.segment != nil && size < l.segmentLimit {
		return nil
	}

	return l.run(Write{Op: opSegment, Fsyncs: 1}, func() error {
		if err := l.closeSegment(); err != nil {
			return err
		}
		err := l.createSegment(segmentID{first, l.epoch.hash()})
		lacksResources := isAnyOf(err, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOSPC, syscall.EDQUOT)
		if lacksResources && failedOp(err) != "sync" {
			return l.closeSegment()
		}
		return err
	})
}

// createSegment opens a new segment and syncs its name. The caller must hold appendMu.
func (l *Log) createSegment(id segmentID) error {
	l.hasRecords = true // even an empty segment tells replay how far the log went
	if err := l.segments.makeDir(); err != nil {
		return err
	}
	f, err := os.OpenFile(l.segments.path(id), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	l.segment = f
	l.segmentLimit = int64(min(l.maxSegmentBytes, disk.Free(l.segments.dir)/minSegmentsFree))
	l.segments.setOpen(id)
	return durable.SyncDir(l.segments.dir)
}

// closeSegment makes the next large append start a new segment. The caller must hold appendMu.
func (l *Log) closeSegment() error {
	f := l.segment
	if f == nil {
		return nil
	}

	l.segment = nil
	l.segments.setOpen(segmentID{})
	notify(l.removalDue)
	return f.Close()
}

// writeToSegment appends logs to the open segment, syncs it, and turns them into rows. The caller must
// hold appendMu.
func (l *Log) writeToSegment(logs []*raft.Log) error {
	id, offset := l.segments.end()
	err := l.retryWhileFull(func() error {
		var pieces [][]byte
		l.record, pieces = encodeRecord(l.record, l.epoch, logs, inSegment)
		return disk.WriteAllAt(l.segment, pieces, offset)
	})
	if err != nil {
		return err
	}
	if err := disk.SyncData(l.segment); err != nil {
		return err
	}

	l.segments.add(id, toRows(logs, id, offset)...)
	return nil
}
