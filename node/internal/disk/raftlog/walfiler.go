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

// walFiler is raft-wal's SegmentFiler, with limits on the size and the mode of its files, faster
// reads (walReader), faster deletes (walRemover), and a safe start after a crash (tailFile).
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

// Create implements types.SegmentFiler. The size in info can exceed the limit: it may have been
// recorded on a larger disk, before creating the segment failed.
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
	plain, err := f.SegmentFiler.Open(info)
	if err != nil {
		return nil, err
	}
	file, err := os.Open(f.path(info))
	if err != nil {
		return nil, errors.Join(err, plain.Close())
	}
	// A sealed segment ends with an index block, which has an offset of 4 bytes for each entry.
	offset := func(index uint64) (uint32, error) {
		if index < info.MinIndex || index > info.MaxIndex {
			return 0, types.ErrNotFound
		}
		var b [4]byte
		_, err := file.ReadAt(b[:], int64(info.IndexStart+4*(index-info.BaseIndex)))
		return binary.LittleEndian.Uint32(b[:]), err
	}
	return walReader{plain, file, offset}, nil
}

// errSealRecorded is returned by RecoverTail if the log must be opened again.
var errSealRecorded = errors.New("the last segment of the log is full")

// RecoverTail implements types.SegmentFiler.
//
// raft-wal v0.4.1 first seals a full segment and then records the seal. If the node is killed in
// between, raft-wal accepts no more entries after a restart ("segment is sealed"). RecoverTail
// therefore records the seal. The index block at the end of the segment may be incomplete in this
// case, so it is not used: IndexStart stays 0.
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

// scan opens a segment whose index block is missing, and finds its entries by reading all of it.
func (f *walFiler) scan(info types.SegmentInfo) (walTail, error) {
	plain, err := f.SegmentFiler.RecoverTail(info)
	if err != nil {
		return walTail{}, err
	}
	file, err := os.Open(f.path(info))
	if err != nil {
		return walTail{}, errors.Join(err, plain.Close())
	}
	reader := walReader{plain, file, plain.(*segment.Writer).OffsetForFrame}
	return walTail{plain, reader}, nil
}

// Delete implements types.SegmentFiler. raft-wal calls Delete while it holds the lock that appends
// need, and freeing the space of a segment can take tens of milliseconds. Delete therefore only
// renames the segment, and a walRemover removes it. If a crash undoes the renaming, raft-wal calls
// Delete again at the next start.
func (f *walFiler) Delete(base, id uint64) error {
	path := f.path(types.SegmentInfo{BaseIndex: base, ID: id})
	removed := path + removedSuffix
	if err := os.Rename(path, removed); err != nil {
		return err
	}
	f.remover.add(removed)
	return nil
}

// walTail is a walReader that can take new entries.
type walTail struct {
	types.SegmentWriter
	reader walReader
}

// GetLog implements types.SegmentReader.
func (t walTail) GetLog(index uint64) (*types.PooledBuffer, error) { return t.reader.GetLog(index) }

// Close implements io.Closer.
func (t walTail) Close() error { return t.reader.Close() }

// walReader reads a segment that exists when the node starts. For every entry, however short,
// raft-wal reads 64 KiB. A start reads the whole log three times: to check it, to find the latest
// configuration, and to apply the entries. With raft-wal alone, reading a log of short entries
// takes longer than applying it.
type walReader struct {
	plain  types.SegmentReader // raft-wal's
	file   *os.File
	offset func(index uint64) (uint32, error) // returns where the frame of an entry begins
}

// shortBytes is the largest frame that is read in a single call.
const shortBytes = 1 << 10

// GetLog implements types.SegmentReader. raft-wal reads the entries that are long or damaged.
func (r walReader) GetLog(index uint64) (*types.PooledBuffer, error) {
	offset, err := r.offset(index)
	if err != nil {
		return nil, err
	}
	b := make([]byte, shortBytes)
	n, _ := r.file.ReadAt(b, int64(offset))
	if n >= frameHeaderBytes && b[0] == segment.FrameEntry {
		if length := binary.LittleEndian.Uint32(b[4:]); length <= uint32(n-frameHeaderBytes) {
			return &types.PooledBuffer{Bs: b[frameHeaderBytes:][:length]}, nil
		}
	}
	return r.plain.GetLog(index)
}

// Close implements io.Closer.
func (r walReader) Close() error { return errors.Join(r.file.Close(), r.plain.Close()) }
