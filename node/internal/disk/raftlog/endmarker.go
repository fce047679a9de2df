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

// endFileName is the end marker's file name within the data directory.
const endFileName = "log.end"

// An endMarker is a file that records the index and term of the last entry written to the log. It
// is compared with the log at startup to detect truncation. The log alone is not enough for this,
// because a file that has lost its last transactions is still a valid bbolt file.
//
// The marker is overwritten in place after each append has reached the disk. It is synced later, so
// this only costs a copy into the page cache, which is enough to survive the process being killed.
// After a power failure, the marker may be behind the log but is never ahead of it. To maintain
// that invariant, it is rewound and synced before entries are removed from the end of the log.
//
// An endMarker is not safe for concurrent use. Log.appendMu serialises its writes.
type endMarker struct {
	file *os.File
	last entryID
}

// entryID identifies a log entry. The term is zero if unknown.
type entryID struct{ index, term uint64 }

// encode formats e for the end marker. The result has a fixed length and fits in one sector, so it
// can be overwritten atomically.
func (e entryID) encode() []byte {
	b := fmt.Appendf(nil, "%020d %020d ", e.index, e.term)
	return fmt.Appendf(b, "%08x\n", crc32.Checksum(b, castagnoli))
}

// decode parses the contents of an end marker into e.
func (e *entryID) decode(b []byte) error {
	if _, err := fmt.Sscanf(string(b), "%d %d", &e.index, &e.term); err != nil {
		return fmt.Errorf("read an index and a term: %w", err)
	}
	if !bytes.Equal(e.encode(), b) {
		return errChecksum
	}
	return nil
}

// openEndMarker opens the end marker at path; see openInPlace.
func openEndMarker(path string, joined bool) (e *endMarker, err error) {
	e = new(endMarker)
	e.file, err = openInPlace(path, joined, e.last.encode(), e.last.decode)
	return e, err
}

// openInPlace passes the contents of the file at path to decode and opens the file for writing. A
// missing file is created with the initial contents, unless the node has joined a cluster, in which
// case it is reported as damage.
func openInPlace(path string, joined bool, initial []byte, decode func([]byte) error) (f *os.File, err error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) && !joined {
		b = initial
		err = disk.Replace(path, initial)
	}
	if err != nil {
		return nil, datadir.Unreadable(filepath.Dir(path), path, err)
	}
	if err := decode(b); err != nil {
		return nil, datadir.Unreadable(filepath.Dir(path), path, err)
	}

	f, err = os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, datadir.Unreadable(filepath.Dir(path), path, err)
	}
	return f, nil
}

// record updates the marker to last. That entry must already be on disk.
func (e *endMarker) record(last entryID) error {
	if _, err := e.file.WriteAt(last.encode(), 0); err != nil {
		return fmt.Errorf("record the end of the log: %w", err)
	}
	e.last = last
	return nil
}

// rewind makes sure that the marker does not point past end. It must be called before any later
// entries are removed. It writes and syncs the marker even if it already looks low enough, since a
// previous run may have rewound it without syncing.
func (e *endMarker) rewind(end entryID) error {
	last := e.last
	if end.index < last.index {
		last = end
	}
	if err := e.record(last); err != nil {
		return err
	}
	return e.file.Sync()
}

// close syncs and closes the file.
func (e *endMarker) close() error { return errors.Join(e.file.Sync(), e.file.Close()) }
