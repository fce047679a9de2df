package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// endFileName is the name of the endFile in the data directory.
const endFileName = "log.end"

// endFile records the index and term of the last entry that was written to the log. A start compares
// them with the log, and so detects a log that has lost its end. The log itself cannot show that:
// raft-wal mistakes a damaged last write for one that a crash interrupted, and bbolt falls back to an
// earlier state of its file.
//
// The file is overwritten in place after each append, when the entries are already on disk. That
// costs a copy into the page cache, since the file is not synced. The file therefore survives a
// killed process. After a power failure it may name an earlier entry than the last one, but never a
// later one. For the same reason, the file is lowered and synced before entries are removed from
// the end of the log.
//
// An endFile is not safe for concurrent use: storage.DiskWatch serialises all writes to the log.
type endFile struct {
	file *os.File
	last entryID
}

// entryID identifies a log entry. The term is 0 if it is unknown.
type entryID struct{ index, term uint64 }

// encode returns the contents of an endFile. They always have the same length and fit in one
// sector, so overwriting them is atomic.
func (e entryID) encode() []byte {
	b := fmt.Appendf(nil, "%020d %020d ", e.index, e.term)
	return fmt.Appendf(b, "%08x\n", crc32.Checksum(b, castagnoli))
}

// decode sets e from the contents of an endFile.
func (e *entryID) decode(b []byte) error {
	if _, err := fmt.Sscanf(string(b), "%d %d", &e.index, &e.term); err != nil {
		return fmt.Errorf("read an index and a term: %w", err)
	}
	if !bytes.Equal(e.encode(), b) {
		return errChecksum
	}
	return nil
}

// openEnd opens the file at path; see openInPlace.
func openEnd(path string, joined bool) (e *endFile, err error) {
	e = new(endFile)
	e.file, err = openInPlace(path, joined, e.last.encode(), e.last.decode)
	return e, err
}

// openInPlace opens the file at path for writing, and calls decode with its contents. If the file
// does not exist, openInPlace creates it with the initial contents, unless the node has joined a
// cluster: then the missing file is damage.
func openInPlace(path string, joined bool, initial []byte, decode func([]byte) error) (f *os.File, err error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) && !joined {
		b = initial
		err = disk.Replace(path, initial)
	}
	if err == nil {
		err = decode(b)
	}
	if err == nil {
		f, err = os.OpenFile(path, os.O_RDWR, 0)
	}
	if err != nil {
		return nil, datadir.Unreadable(filepath.Dir(path), path, err)
	}
	return f, nil
}

// record writes last, which must be on disk in the log already.
func (e *endFile) record(last entryID) error {
	if _, err := e.file.WriteAt(last.encode(), 0); err != nil {
		return fmt.Errorf("record the end of the log: %w", err)
	}
	e.last = last
	return nil
}

// lower must be called before entries after index are removed. The file then names none of them.
// lower also writes a file that seems low enough: an earlier run may have lowered it without a sync.
func (e *endFile) lower(index uint64) error {
	last := e.last
	if index < last.index {
		last = entryID{index: index}
	}
	if err := e.record(last); err != nil {
		return err
	}
	return e.file.Sync()
}

// close syncs and closes the file.
func (e *endFile) close() error { return errors.Join(e.file.Sync(), e.file.Close()) }
