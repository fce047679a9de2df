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

// The format of a segment (raft-wal/segment/format.go): a header, and then frames, which are aligned
// to 8 bytes. An append is a frame for each entry, an index frame if the segment is full, and a
// commit frame. The header of a frame has its type, and at byte 4 the length of its data. A commit
// frame has no data, and instead of a length the CRC-32C of all bytes since the last commit frame.
const (
	segmentHeaderBytes = 32
	frameHeaderBytes   = 8
)

// walFS is raft-wal's file system, except that it opens existing segments as tailFiles.
type walFS struct{ types.VFS }

// OpenWriter implements types.VFS. raft-wal calls it for a segment that it must scan for entries.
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

// tailFile is a segment without the remains of an interrupted append.
//
// raft-wal leaves these remains in the file. Once a shorter append has overwritten their beginning,
// the next start would read frames from the middle of a value. raft-wal also treats the segment as full
// if the remains have an index frame.
//
// The remains read as zeros, and are erased before the first write. They are not erased earlier,
// because they may be acknowledged entries with damage: a start that finds damage changes nothing.
type tailFile struct {
	*os.File
	end      int64 // offset after the last complete append, when the file was opened
	isErased atomic.Bool
}

// ReadAt implements io.ReaderAt.
func (t *tailFile) ReadAt(b []byte, offset int64) (int, error) {
	n, err := t.File.ReadAt(b, offset)
	if visible := max(0, t.end-offset); visible < int64(n) && !t.isErased.Load() {
		clear(b[visible:n])
	}
	return n, err
}

// WriteAt implements io.WriterAt. raft-wal writes on one goroutine at a time.
func (t *tailFile) WriteAt(b []byte, offset int64) (int, error) {
	if !t.isErased.Load() {
		if err := t.erase(); err != nil {
			return 0, fmt.Errorf("erase the remains of an interrupted append: %w", err)
		}
		t.isErased.Store(true)
	}
	return t.File.WriteAt(b, offset)
}

// scanBytes is how much of a segment is read at a time.
const scanBytes = 256 << 10

// erase overwrites the remains with zeros, and syncs them: the next append may be torn too, and
// must not mix with them. Without remains, erase writes nothing.
func (t *tailFile) erase() error {
	b := make([]byte, scanBytes)
	zeros := make([]byte, scanBytes)
	hasWritten := false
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
		hasWritten = true
	}
	if !hasWritten {
		return nil
	}
	return t.Sync()
}

// durableEnd returns the offset after the last append that is complete on disk.
//
// raft acknowledges the entries that it finds in the log without storing them again. But the last
// append may be only in the page cache: the node was killed before its fsync, or the fsync failed.
// So durableEnd syncs the file, and reads that append again from the disk.
func durableEnd(f *os.File) (int64, error) {
	if err := f.Sync(); err != nil {
		return 0, err
	}
	begin, _, err := lastAppend(f, 0)
	if err != nil {
		return 0, err
	}
	if err := disk.DropCache(f, begin-begin%disk.CacheUnitBytes, 0); err != nil {
		return 0, err
	}
	_, end, err := lastAppend(f, begin)
	return end, err
}

// lastAppend returns the offsets at which the last append with a valid checksum begins and ends.
// It reads the segment from the offset from, at which an append must begin. Without a valid append,
// both results are from. An invalid append before a valid one is damage, which Log.GetLog reports.
func lastAppend(f io.ReaderAt, from int64) (begin, end int64, err error) {
	s := frameScanner{in: bufio.NewReaderSize(io.NewSectionReader(f, from, math.MaxInt64), scanBytes), offset: from}
	if from == 0 {
		s.skip(segmentHeaderBytes)
	}
	begin = from
	end = from
	current := from // where the append begins that is being read
	for {
		kind, number := s.peek()
		switch kind {
		case segment.FrameEntry, segment.FrameIndex:
			padded := (int64(number) + 7) &^ 7
			s.skip(frameHeaderBytes + padded)
		case segment.FrameCommit:
			isValid := s.offset > current && number == s.sum
			s.skip(frameHeaderBytes)
			if isValid {
				begin = current
				end = s.offset
			}
			current = s.offset
			s.sum = 0
		default:
			if errors.Is(s.err, io.EOF) {
				return begin, end, nil
			}
			return begin, end, s.err
		}
	}
}

// frameScanner reads the frames of a segment. After an error, it finds no more frames.
type frameScanner struct {
	in     *bufio.Reader
	offset int64  // in the segment
	sum    uint32 // of the bytes that were skipped
	err    error
}

// peek returns the type of the next frame, and its length or checksum.
func (s *frameScanner) peek() (kind uint8, number uint32) {
	var header []byte
	if s.err == nil {
		header, s.err = s.in.Peek(frameHeaderBytes)
	}
	if s.err != nil {
		return segment.FrameInvalid, 0
	}
	return header[0], binary.LittleEndian.Uint32(header[4:])
}

// skip reads n bytes, and adds them to the checksum.
func (s *frameScanner) skip(n int64) {
	for n > 0 && s.err == nil {
		var b []byte
		b, s.err = s.in.Peek(int(min(n, scanBytes)))
		s.sum = crc32.Update(s.sum, castagnoli, b)
		s.offset += int64(len(b))
		n -= int64(len(b))
		_, _ = s.in.Discard(len(b)) // cannot fail, since the bytes are in the buffer
	}
}
