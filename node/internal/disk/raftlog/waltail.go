package raftlog

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// A segment consists of a header followed by 8-byte-aligned frames; see raft-wal/segment/format.go.
// Each append writes one frame per entry, an index frame if the segment is now full, and a commit
// frame.
//
// A frame header holds the frame type and, at offset 4, the payload length. Commit frames have no
// payload and use the length field for a CRC-32C of everything since the previous commit frame.
const (
	segmentHeaderBytes = 32
	frameHeaderBytes   = 8
)

// walFS wraps raft-wal's file system so that existing segments are opened as tailFiles.
type walFS struct{ types.VFS }

// OpenWriter implements types.VFS. raft-wal calls it when it needs to scan a segment for entries.
func (walFS) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	end, err := durableEnd(f)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &tailFile{File: f, end: end}, nil
}

// tailFile wraps a segment file to hide the leftovers of an interrupted append.
//
// raft-wal does not clean these up. If a shorter append later overwrote the start of them, the next
// startup would parse the middle of a value as frames. A leftover index frame would also make
// raft-wal treat the segment as full.
//
// The leftovers read as zeros, but are not erased until just before the first write. They could
// turn out to be acknowledged entries that were damaged, and a startup that finds damage must not
// modify anything.
type tailFile struct {
	*os.File
	end    int64 // end offset of the last complete append when the file was opened
	erased atomic.Bool
}

// ReadAt implements io.ReaderAt.
func (t *tailFile) ReadAt(b []byte, offset int64) (int, error) {
	n, err := t.File.ReadAt(b, offset)
	if visible := max(0, t.end-offset); visible < int64(n) && !t.erased.Load() {
		clear(b[visible:n])
	}
	return n, err
}

// WriteAt implements io.WriterAt. raft-wal never calls it concurrently.
func (t *tailFile) WriteAt(b []byte, offset int64) (int, error) {
	if !t.erased.Load() {
		if err := t.erase(); err != nil {
			return 0, fmt.Errorf("erase the remains of an interrupted append: %w", err)
		}
		t.erased.Store(true)
	}
	return t.File.WriteAt(b, offset)
}

// scanBytes is the buffer size for scanning a segment.
const scanBytes = 256 << 10

// erase zeroes out the leftovers and syncs the file, so that they cannot get mixed up with the next
// append if that is also torn. It writes nothing if there are no leftovers.
func (t *tailFile) erase() error {
	b := make([]byte, scanBytes)
	zeros := make([]byte, scanBytes)
	dirty := false
	dataEnd := disk.DataEnd(t.File)

	for offset := t.end; offset < dataEnd; offset += scanBytes {
		n, err := t.File.ReadAt(b, offset)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if n == 0 {
			break
		}
		if bytes.Equal(b[:n], zeros[:n]) {
			continue
		}

		if _, err := t.File.WriteAt(zeros[:n], offset); err != nil {
			return err
		}
		dirty = true
	}

	if !dirty {
		return nil
	}
	return t.Sync()
}

// durableEnd returns the end offset of the last append that is completely on disk.
//
// raft acknowledges entries that it finds in the log without storing them again. However, the last
// append may exist only in the page cache if the node was killed before the fsync or the fsync
// failed. We therefore sync the file and reread that append from disk.
func durableEnd(f *os.File) (int64, error) {
	if err := f.Sync(); err != nil {
		return 0, err
	}
	start, _, err := lastAppend(f, 0)
	if err != nil {
		return 0, err
	}

	if err := disk.DropCache(f, start-start%disk.CacheUnitBytes, 0); err != nil {
		return 0, err
	}
	_, end, err := lastAppend(f, start)
	return end, err
}

// lastAppend returns the start and end offsets of the last append with a valid checksum. The scan
// starts at from, which must be an append boundary. If there is no valid append, both results equal
// from.
//
// An invalid append followed by a valid one indicates corruption, which is left for Log.GetLog to
// report.
func lastAppend(f io.ReaderAt, from int64) (start, end int64, err error) {
	s := frameScanner{in: bufio.NewReaderSize(io.NewSectionReader(f, from, math.MaxInt64), scanBytes), offset: from}
	if from == 0 {
		s.skip(segmentHeaderBytes)
	}

	start = from
	end = from
	current := from // start of the append being scanned
	for {
		kind, lengthOrSum := s.peek()
		switch kind {
		case segment.FrameEntry, segment.FrameIndex:
			padded := (int64(lengthOrSum) + 7) &^ 7
			s.skip(frameHeaderBytes + padded)
		case segment.FrameCommit:
			valid := s.offset > current && lengthOrSum == s.sum
			s.skip(frameHeaderBytes)
			if valid {
				start = current
				end = s.offset
			}
			current = s.offset
			s.sum = 0
		default:
			if errors.Is(s.err, io.EOF) {
				return start, end, nil
			}
			return start, end, s.err
		}
	}
}

// frameScanner iterates over the frames in a segment, stopping at the first error.
type frameScanner struct {
	in     *bufio.Reader
	offset int64  // current position in the segment
	sum    uint32 // running checksum of the skipped bytes
	err    error
}

// peek returns the next frame's type and its length or checksum.
func (s *frameScanner) peek() (kind uint8, lengthOrSum uint32) {
	var header []byte
	if s.err == nil {
		header, s.err = s.in.Peek(frameHeaderBytes)
	}
	if s.err != nil {
		return segment.FrameInvalid, 0
	}
	return header[0], binary.LittleEndian.Uint32(header[4:])
}

// skip consumes n bytes and adds them to the checksum.
func (s *frameScanner) skip(n int64) {
	for n > 0 && s.err == nil {
		var b []byte
		b, s.err = s.in.Peek(int(min(n, scanBytes)))
		s.sum = crc32.Update(s.sum, castagnoli, b)
		s.offset += int64(len(b))
		n -= int64(len(b))
		_, _ = s.in.Discard(len(b)) // cannot fail, since the bytes are already buffered
	}
}
