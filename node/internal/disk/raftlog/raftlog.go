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

// Log store names, as used in the configuration and recorded in data directories.
const (
	Bolt = "bolt" // raft-boltdb: single-file B+tree, two fsyncs per append
	WAL  = "wal"  // raft-wal: segment files, one fsync per append
)

var backends = map[string]struct {
	file string // the log's file or directory within the data directory; never empty
	main string // if file is a directory, a file that it must always contain
	// open opens or creates the log at path. If joined is set, the node has been a cluster member,
	// so a missing or empty log is treated as damaged.
	open func(path string, joined bool, log hclog.Logger) (backend, error)
}{
	Bolt: {"raft.db", "", openBolt},
	WAL:  {"wal", walMetaFile, openWAL},
}

// A backend stores log entries on disk. StoreLogs must sync the entries before returning. Backends
// do not need to verify what they read, because Log adds a checksum to every entry.
type backend interface {
	raft.LogStore
	// IsMonotonic reports whether the backend disallows gaps in the log. If it does, DeleteRange
	// takes the same time regardless of the number of entries.
	raft.MonotonicLogStore
	io.Closer

	// IsFreeingSpace reports whether space from deleted entries is still being reclaimed.
	IsFreeingSpace() bool

	// ReserveBytes returns how much extra disk space the log may need at any one time, on top of
	// the entries themselves. maxEntryBytes is the size of the largest entry.
	ReserveBytes(maxEntryBytes uint64) uint64

	// Files returns the files that should currently exist. Names are relative to the log's path, so
	// an empty name refers to the path itself.
	Files() []datadir.File
}

// Names returns the sorted names of all log stores.
func Names() []string { return slices.Sorted(maps.Keys(backends)) }

// Log implements raft.LogStore and raft.StableStore on top of a data directory. It combines a
// backend for the entries, a file for the term and vote, and an end marker.
//
// Log stores a checksum with every entry and verifies it on read, since neither bbolt nor raft-wal
// does.
type Log struct {
	backend // provides the methods that do not involve checksums
	*voteFile
	dir  string // data directory
	Path string // the log's file or directory
	end  *endFile
}

// Open opens the log in dir. If a file is missing or damaged, the error wraps datadir.ErrDamaged.
func Open(dir *datadir.Dir, log hclog.Logger) (*Log, error) {
	identity := dir.Identity()
	kind, known := backends[identity.LogStore]
	if !known {
		return nil, fmt.Errorf("data directory %s uses log store %q, which this version does not support; "+
			"use the version that wrote the directory", dir.Path, identity.LogStore)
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

// Each entry's checksum is appended to its Extensions as checksumTag followed by a little-endian
// CRC-32C. GetLog strips it again, so raft and other nodes never see it.
const (
	sumMark  = 1
	sumBytes = 5
)

// castagnoli is the table for CRC-32C (RFC 3720), which is hardware-accelerated.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var errChecksum = errors.New("checksum mismatch")

// entryChecksum computes the checksum of an entry. It covers every field except AppendedAt, which
// raft does not depend on.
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

// withChecksum returns a copy of the entry's Extensions with the checksum appended.
func withChecksum(l *raft.Log) []byte {
	b := make([]byte, 0, len(l.Extensions)+sumBytes)
	b = append(b, l.Extensions...)
	b = append(b, sumMark)
	return binary.LittleEndian.AppendUint32(b, checksumOf(l, l.Extensions))
}

// verifyChecksum checks that entry is intact and has the expected index, and then strips its
// checksum.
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
	// A damaged entry can make the decoder panic.
	err := datadir.RecoverPanic(func() error { return d.backend.GetLog(index, l) })
	if err != nil {
		return err
	}
	return verifyChecksum(index, l)
}

// StoreLog implements raft.LogStore.
func (d *Log) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. It copies the entries before adding checksums, because raft
// sends the originals to other nodes concurrently.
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

	// Rewind the end marker first. Otherwise, a crash during the deletion would look like data loss
	// at the next startup.
	if hi >= last && lo > 0 {
		if err := d.end.lower(lo - 1); err != nil {
			return err
		}
	}
	return d.backend.DeleteRange(lo, hi)
}

// Damaged returns the error for a damaged entry. The error wraps datadir.ErrDamaged and includes
// the log's path.
func (d *Log) Damaged(index uint64, cause error) error {
	return datadir.Damaged(d.dir, d.Path, fmt.Errorf("log entry %d: %w", index, cause))
}

// End returns the index and term of the last entry written, even if that entry has since been lost
// from the log. The term is zero if unknown.
func (d *Log) End() (index, term uint64) { return d.end.last.index, d.end.last.term }

// CatchUpEnd advances the end marker to the last log entry if a crash left it behind. This is
// needed because raft acknowledges existing entries without storing them again. Call it after the
// log has been verified.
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

// Files returns the files that should currently exist in the data directory for the log, the votes
// and the end marker.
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
