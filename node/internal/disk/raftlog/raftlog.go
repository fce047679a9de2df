// Package raftlog stores raft's log, term and vote in a data directory, and detects damage to them.
// Package storage, its caller, decides when to write and which entries to keep.
//
// To add a log store, implement backend in a new file and add it to backends.
package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Names of the log stores, in settings and in data directories.
const (
	Bolt = "bolt" // raft-boltdb: a B+tree in a single file, two fsyncs for each append
	WAL  = "wal"  // raft-wal: segment files, one fsync for each append
)

var backends = map[string]struct {
	file string // name of the log's file or directory in the data directory; never ""
	main string // if file is a directory: name of the file in it that every log has
	// open opens the log at path, or creates it. If joined, the node has been a member of a cluster,
	// so a missing or empty log is damage.
	open func(path string, joined bool, log hclog.Logger) (backend, error)
}{
	Bolt: {"raft.db", "", openBolt},
	WAL:  {"wal", walMetaFile, openWAL},
}

// backend stores entries on disk. When StoreLogs returns, the entries are synced. A backend need not
// verify the entries that it reads: Log stores a checksum with each.
type backend interface {
	raft.LogStore
	// IsMonotonic reports whether the log can have no gap. DeleteRange of such a backend takes the
	// same time for any number of entries.
	raft.MonotonicLogStore
	io.Closer
	// IsFreeingSpace reports whether the disk space of removed entries is still being freed.
	IsFreeingSpace() bool
	// ReserveBytes returns how much disk space the log may need at once, in addition to that of its
	// entries, of which the largest has maxEntryBytes.
	ReserveBytes(maxEntryBytes uint64) uint64
	// Files returns the files that must exist now. Their names are relative to the log's path, and ""
	// is that path itself.
	Files() []datadir.File
}

// Names returns the names of all log stores, sorted.
func Names() []string { return slices.Sorted(maps.Keys(backends)) }

// Log is raft's log store and stable store in a data directory. It consists of a backend for the
// entries, a file for the term and the vote, and a file that records where the log ends.
//
// Log stores a checksum with each entry and verifies the checksum when the entry is read. Neither
// bbolt nor raft-wal does so.
type Log struct {
	backend // Log passes on the methods that need no checksum
	*voteFile
	dir  string // path of the data directory
	Path string // path of the log's file or directory
	end  *endFile
}

// Open opens the log of dir. The error wraps datadir.ErrDamaged if a file is missing or damaged.
func Open(dir *datadir.Dir, log hclog.Logger) (*Log, error) {
	identity := dir.Identity()
	kind, known := backends[identity.LogStore]
	if !known {
		return nil, fmt.Errorf("data directory %s uses log store %q, which this version does not support; use the version that wrote the directory",
			dir.Path, identity.LogStore)
	}
	path := dir.File(kind.file)
	main := filepath.Join(path, kind.main)
	var b backend
	err := datadir.RecoverPanic(func() (err error) {
		if _, missing := os.Stat(main); missing != nil && identity.Joined {
			return datadir.Damaged(dir.Path, main, fmt.Errorf("this member's log is missing: %w", missing))
		}
		b, err = kind.open(path, identity.Joined, log)
		return err
	})
	if err != nil {
		return nil, datadir.Unreadable(dir.Path, path, err)
	}
	v, err := openVotes(dir.File(votesFile), identity.Joined)
	if err != nil {
		return nil, errors.Join(err, b.Close())
	}
	end, err := openEnd(dir.File(endFileName), identity.Joined)
	if err != nil {
		return nil, errors.Join(err, v.close(), b.Close())
	}
	return &Log{backend: b, voteFile: v, dir: dir.Path, Path: path, end: end}, nil
}

// The checksum of an entry is stored at the end of the entry's Extensions: sumMark, then CRC-32C in
// little-endian order. GetLog removes both, so neither raft nor other nodes see them.
const (
	sumMark  = 1
	sumBytes = 5
)

// castagnoli is the table for CRC-32C (RFC 3720), which processors compute in hardware.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var errChecksum = errors.New("checksum mismatch")

// checksumOf returns the checksum of all fields of l that matter to raft: not of AppendedAt.
func checksumOf(l *raft.Log, extensions []byte) uint32 {
	var head [25]byte
	binary.LittleEndian.PutUint64(head[:], l.Index)
	binary.LittleEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	binary.LittleEndian.PutUint64(head[17:], uint64(len(l.Data)))
	sum := crc32.Update(0, castagnoli, head[:])
	sum = crc32.Update(sum, castagnoli, l.Data)
	return crc32.Update(sum, castagnoli, extensions)
}

// withChecksum returns the Extensions of l, followed by the entry's checksum.
func withChecksum(l *raft.Log) []byte {
	b := make([]byte, 0, len(l.Extensions)+sumBytes)
	b = append(b, l.Extensions...)
	b = append(b, sumMark)
	return binary.LittleEndian.AppendUint32(b, checksumOf(l, l.Extensions))
}

// verifyChecksum verifies the entry l, which was read at index, and removes the checksum from it.
func verifyChecksum(index uint64, l *raft.Log) error {
	n := len(l.Extensions) - sumBytes
	if n < 0 || l.Extensions[n] != sumMark {
		return errors.New("checksum is missing")
	}
	extensions := l.Extensions[:n]
	sum := binary.LittleEndian.Uint32(l.Extensions[n+1:])
	if l.Index != index || sum != checksumOf(l, extensions) {
		return errChecksum
	}
	l.Extensions = extensions
	if n == 0 {
		l.Extensions = nil
	}
	return nil
}

// GetLog implements raft.LogStore. It returns an error if the entry is damaged.
func (d *Log) GetLog(index uint64, l *raft.Log) error {
	*l = raft.Log{}
	// The decoder panics on some damaged entries.
	err := datadir.RecoverPanic(func() error { return d.backend.GetLog(index, l) })
	if err != nil {
		return err
	}
	return verifyChecksum(index, l)
}

// StoreLog implements raft.LogStore.
func (d *Log) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. The checksums are added to copies, because raft sends logs to
// other nodes at the same time.
func (d *Log) StoreLogs(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	copies := make([]raft.Log, len(logs)) // one allocation for all entries
	out := make([]*raft.Log, len(logs))
	for i, l := range logs {
		copies[i] = *l
		copies[i].Extensions = withChecksum(l)
		out[i] = &copies[i]
	}
	if err := d.backend.StoreLogs(out); err != nil {
		return err
	}
	last := logs[len(logs)-1]
	return d.end.record(entryID{last.Index, last.Term})
}

// DeleteRange implements raft.LogStore.
func (d *Log) DeleteRange(lo, hi uint64) error {
	last, err := d.LastIndex()
	if err != nil {
		return err
	}
	// If the node is killed during the removal, the next start must not miss these entries.
	if hi >= last && lo > 0 {
		if err := d.end.lower(lo - 1); err != nil {
			return err
		}
	}
	return d.backend.DeleteRange(lo, hi)
}

// Damaged returns the error for a damaged entry. It wraps datadir.ErrDamaged and names the log's
// file or directory.
func (d *Log) Damaged(index uint64, cause error) error {
	return datadir.Damaged(d.dir, d.Path, fmt.Errorf("log entry %d: %w", index, cause))
}

// End returns the index and term of the last entry that was written, even if the log itself has
// lost that entry. The term is 0 if it is unknown.
func (d *Log) End() (index, term uint64) { return d.end.last.index, d.end.last.term }

// CatchUpEnd records the last entry of the log as its end, if the record is behind after a crash. raft
// acknowledges that entry without storing it again. Call CatchUpEnd once the log has been verified.
func (d *Log) CatchUpEnd() error {
	index, err := d.LastIndex()
	if err != nil || index <= d.end.last.index {
		return err
	}
	var last raft.Log
	if err := d.GetLog(index, &last); err != nil {
		return d.Damaged(index, err)
	}
	return d.end.record(entryID{index, last.Term})
}

// Files returns the files of the log, the votes and the log's end that must be in the data
// directory now.
func (d *Log) Files() []datadir.File {
	out := []datadir.File{{Name: votesFile, InPlace: true}, {Name: endFileName, InPlace: true}}
	for _, f := range d.backend.Files() {
		f.Name = filepath.Join(filepath.Base(d.Path), f.Name)
		out = append(out, f)
	}
	return out
}

// Close closes all files.
func (d *Log) Close() error {
	return errors.Join(d.backend.Close(), d.voteFile.close(), d.end.close())
}
