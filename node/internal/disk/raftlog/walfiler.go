package raftlog

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"

	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// walFiler wraps raft-wal's SegmentFiler to restrict segment sizes and permissions. It also adds
// faster reads (walReader), faster deletes (walRemover) and safe crash recovery (tailFile).
type walFiler struct {
	types.SegmentFiler
	dir             string
	meta            *walMeta
	remover         *walRemover
	maxSegmentBytes uint32
}

func newWALFiler(dir string, maxSegmentBytes uint32) (*walFiler, error) {
	r, err := newWALRemover(dir)
	return &walFiler{
		SegmentFiler:    segment.NewFiler(dir, walFS{walfs.New()}),
		dir:             dir,
		meta:            new(walMeta),
		remover:         r,
		maxSegmentBytes: maxSegmentBytes,
	}, err
}

func (f *walFiler) path(info types.SegmentInfo) string {
	return filepath.Join(f.dir, segment.FileName(info))
}

// Create implements types.SegmentFiler. It caps the size in info, which may have been recorded on a
// larger disk before an earlier attempt to create the segment failed.
func (f *walFiler) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	info.SizeLimit = min(info.SizeLimit, f.maxSegmentBytes)
	w, err := f.SegmentFiler.Create(info)
	if err != nil {
		return nil, err
	}

	if err := os.Chmod(f.path(info), 0o600); err != nil { // raft-wal uses 0644
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

// Open implements types.SegmentFiler.
func (f *walFiler) Open(info types.SegmentInfo) (types.SegmentReader, error) {
	if info.IndexStart == 0 { // see RecoverTail
		return f.scan(info)
	}

	inner, err := f.SegmentFiler.Open(info)
	if err != nil {
		return nil, err
	}
	file, err := os.Open(f.path(info))
	if err != nil {
		return nil, errors.Join(err, inner.Close())
	}

	// A sealed segment ends with an index block containing a 4-byte offset per entry.
	offset := func(index uint64) (uint32, error) {
		if index < info.MinIndex || index > info.MaxIndex {
			return 0, types.ErrNotFound
		}
		var b [4]byte
		_, err := file.ReadAt(b[:], int64(info.IndexStart+4*(index-info.BaseIndex)))
		return binary.LittleEndian.Uint32(b[:]), err
	}
	return walReader{inner, file, offset}, nil
}

// errSealRecorded is returned by RecoverTail when the log needs to be reopened.
var errSealRecorded = errors.New("the last segment of the log is full")

// RecoverTail implements types.SegmentFiler.
//
// raft-wal v0.4.1 seals a full segment before recording the seal in its metadata. If the node is
// killed in between, every append after the restart fails with "segment is sealed". We work around
// this by recording the seal here. The segment's index block may be incomplete in that case, so
// IndexStart is left at zero to keep it from being used.
func (f *walFiler) RecoverTail(info types.SegmentInfo) (types.SegmentWriter, error) {
	info.SizeLimit = min(info.SizeLimit, f.maxSegmentBytes)
	tail, err := f.scan(info)
	if err != nil {
		return nil, err
	}

	last := tail.LastIndex()
	if sealed, _, err := tail.Sealed(); !sealed {
		return tail, err
	}

	closeErr := tail.Close()
	sealErr := f.meta.recordSeal(last)
	return nil, errors.Join(closeErr, sealErr, errSealRecorded)
}

// scan opens a segment that has no index block, reading the whole file to locate the entries.
func (f *walFiler) scan(info types.SegmentInfo) (walTail, error) {
	inner, err := f.SegmentFiler.RecoverTail(info)
	if err != nil {
		return walTail{}, err
	}
	file, err := os.Open(f.path(info))
	if err != nil {
		return walTail{}, errors.Join(err, inner.Close())
	}

	reader := walReader{inner, file, inner.(*segment.Writer).OffsetForFrame}
	return walTail{inner, reader}, nil
}

// Delete implements types.SegmentFiler. raft-wal calls it with the append lock held, and deleting a
// segment can take tens of milliseconds, so we only rename the file and leave the rest to
// walRemover. If the rename is lost in a crash, raft-wal calls Delete again at the next startup.
func (f *walFiler) Delete(base, id uint64) error {
	path := f.path(types.SegmentInfo{BaseIndex: base, ID: id})
	removed := path + removedSuffix
	if err := os.Rename(path, removed); err != nil {
		return err
	}
	f.remover.add(removed)
	return nil
}

// walTail is a writable segment that uses a walReader for reads.
type walTail struct {
	types.SegmentWriter
	reader walReader
}

// GetLog implements types.SegmentReader.
func (t walTail) GetLog(index uint64) (*types.PooledBuffer, error) { return t.reader.GetLog(index) }

// Close implements io.Closer.
func (t walTail) Close() error { return t.reader.Close() }

// walReader speeds up reads from the segments that exist at startup. raft-wal reads 64 KiB for
// every entry, however small, and startup goes through the log three times: to verify it, to find
// the latest configuration and to apply it. Without walReader, a log of small entries takes longer
// to read than to apply.
type walReader struct {
	inner  types.SegmentReader // raft-wal's own reader
	file   *os.File
	offset func(index uint64) (uint32, error) // returns the file offset of an entry's frame
}

// smallFrameBytes is the size of the largest frame that walReader fetches with a single read.
const smallFrameBytes = 1 << 10

// GetLog implements types.SegmentReader. It falls back to raft-wal for large or damaged entries.
func (r walReader) GetLog(index uint64) (*types.PooledBuffer, error) {
	offset, err := r.offset(index)
	if err != nil {
		return nil, err
	}

	b := make([]byte, smallFrameBytes)
	n, _ := r.file.ReadAt(b, int64(offset))
	if n >= frameHeaderBytes && b[0] == segment.FrameEntry {
		if length := binary.LittleEndian.Uint32(b[4:]); length <= uint32(n-frameHeaderBytes) {
			return &types.PooledBuffer{Bs: b[frameHeaderBytes:][:length]}, nil
		}
	}

	return r.inner.GetLog(index)
}

// Close implements io.Closer.
func (r walReader) Close() error { return errors.Join(r.file.Close(), r.inner.Close()) }
