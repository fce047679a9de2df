package storage

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// File names used by raft.FileSnapshotStore.
const (
	snapshotsDir  = "snapshots"
	snapshotMeta  = "meta.json"
	snapshotState = "state.bin"
	partialSuffix = ".tmp" // marks a snapshot directory that is still being written
)

// previousState is the name of the hard link that closePaced uses to shrink the previous snapshot.
const previousState = "previous" + partialSuffix

// Snapshots implements raft.SnapshotStore. It wraps raft.FileSnapshotStore and adds three
// safeguards:
//
//   - It detects damaged metadata by storing a copy at the start of the checksummed state file.
//   - It only shows raft the latest snapshot. Otherwise, if that were damaged, raft would silently
//     fall back to an older one whose subsequent log entries may be gone.
//   - It deletes failed snapshots so that they do not fill up the disk.
type Snapshots struct {
	// Abandon aborts any snapshots in progress and prevents new ones.
	Abandon context.CancelFunc
	ctx     context.Context // cancelled by Abandon

	store *Store
	self  raft.ServerID           // this directory's member
	files *raft.FileSnapshotStore // writes the snapshots; nil if the Store is read-only
	path  string
	log   hclog.Logger

	closeMu      sync.Mutex                   // serialises closing sinks, which updates newest
	newest       atomic.Pointer[snapshotInfo] // points to a zero value if there is no snapshot
	lastDuration atomic.Int64                 // in nanoseconds; see LastDuration
	neededBytes  atomic.Uint64                // space needed by the last snapshot if it did not fit, otherwise zero

	// unwritten is the number of bytes that the current snapshot has yet to write, which the log
	// must leave free. It is only set when disk space may run out.
	unwritten atomic.Int64
}

// snapshotInfo is the subset of a snapshot's metadata that a Store uses.
type snapshotInfo struct {
	id    string // also the directory name
	index uint64 // index of the last entry in the snapshot
	term  uint64 // term of the last entry in the snapshot
	size  uint64 // in bytes
}

// latest returns the most recent snapshot, or the zero value if there is none.
func (s *Snapshots) latest() snapshotInfo { return *s.newest.Load() }

// SnapshotEnd returns the index and term of the last entry in the latest snapshot, or zeros if
// there is no snapshot.
func (s *Store) SnapshotEnd() (index, term uint64) {
	newest := s.Snapshots.latest()
	return newest.index, newest.term
}

// snapshotsIn returns a Snapshots that can only list and remove the files in d.
func snapshotsIn(d *datadir.Dir, log hclog.Logger) *Snapshots {
	return &Snapshots{path: d.File(snapshotsDir), self: raft.ServerID(d.Identity().ID), log: log}
}

// openSnapshots deletes any incomplete snapshots and loads the metadata of the latest complete one.
func openSnapshots(store *Store) (*Snapshots, error) {
	s := snapshotsIn(store.cfg.Dir, store.cfg.Logger)
	s.store = store
	s.newest.Store(new(snapshotInfo))
	s.ctx, s.Abandon = context.WithCancel(context.Background())

	if !store.cfg.ReadOnly {
		if err := s.removeLeftovers(); err != nil {
			return nil, err
		}
		if err := s.openFileStore(); err != nil {
			return nil, fmt.Errorf("open the snapshots in %s: %w: %s", s.path, err, disk.SuggestFix(s.path, err))
		}
	}

	newest, err := s.List()
	if len(newest) > 0 {
		meta := newest[0]
		s.newest.Store(&snapshotInfo{meta.ID, meta.Index, meta.Term, uint64(meta.Size)})
	}
	return s, err
}

// openFileStore syncs or creates the snapshot directory and sets s.files.
func (s *Snapshots) openFileStore() error {
	// If the node was killed, the latest snapshot's directory entry may not have been synced. We must
	// not compact the log up to a snapshot that could still be lost in a power failure.
	err := durable.SyncDir(s.path)
	if errors.Is(err, os.ErrNotExist) {
		err = durable.MkdirAll(s.path, 0o700)
	}
	if err != nil {
		return err
	}

	// Tell raft to retain every snapshot, since we delete old ones ourselves; see removeAllExcept.
	s.files, err = raft.NewFileSnapshotStoreWithLogger(s.store.cfg.Dir.Path, math.MaxInt, s.store.cfg.Logger)
	return err
}

// parseSnapshotID splits a snapshot ID into its term, index and creation time. It returns nil if id
// is malformed.
func parseSnapshotID(id string) []uint64 {
	n := make([]uint64, 3)
	_, err := fmt.Sscanf(id, "%d-%d-%d", &n[0], &n[1], &n[2])
	if err != nil || fmt.Sprintf("%d-%d-%d", n[0], n[1], n[2]) != id {
		return nil
	}
	return n
}

// isSnapshot reports whether name is that of a complete snapshot, even one that has lost its files.
// A date such as 2026-12-31 is a valid ID too, so a name is not enough unless its time is plausible.
func (s *Snapshots) isSnapshot(name string) bool {
	const earliestMillis = 1e11 // in 1973
	id := parseSnapshotID(name)
	return id != nil && (id[2] >= earliestMillis || s.hasFiles(name))
}

// ids returns the IDs of all complete snapshots, newest first. Unrelated files are ignored.
func (s *Snapshots) ids() (ids []string, err error) {
	entries, err := os.ReadDir(s.path)
	if errors.Is(err, os.ErrNotExist) && s.files == nil { // nothing has created the directory yet
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the snapshots: %w", err)
	}

	for _, e := range entries {
		if s.isSnapshot(e.Name()) {
			ids = append(ids, e.Name())
		}
	}

	slices.SortFunc(ids, func(a, b string) int { return slices.Compare(parseSnapshotID(b), parseSnapshotID(a)) })
	return ids, nil
}

// readMeta reads a snapshot's metadata and checks that it is consistent with id.
func (s *Snapshots) readMeta(id string) (*raft.SnapshotMeta, error) {
	path := filepath.Join(s.path, id, snapshotMeta)
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, s.store.unreadableSnapshot(id, path, err)
	}
	var meta raft.SnapshotMeta
	if err := json.Unmarshal(b, &meta); err != nil {
		return nil, s.store.unreadableSnapshot(id, path, err)
	}

	matchesID := meta.ID == id && strings.HasPrefix(id, fmt.Sprintf("%d-%d-", meta.Term, meta.Index))
	if !matchesID || meta.Version != raft.SnapshotVersionMax {
		err := fmt.Errorf("the metadata belongs to another snapshot: %s at entry %d of term %d, version %d",
			meta.ID, meta.Index, meta.Term, meta.Version)
		return nil, s.store.unreadableSnapshot(id, path, err)
	}
	return &meta, nil
}

// List implements raft.SnapshotStore. It returns only the latest snapshot.
func (s *Snapshots) List() ([]*raft.SnapshotMeta, error) {
	ids, err := s.ids()
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	meta, err := s.readMeta(ids[0])
	if err != nil {
		return nil, err
	}
	return []*raft.SnapshotMeta{meta}, nil
}

// Open implements raft.SnapshotStore. It reads the entire state up front to verify the checksum.
func (s *Snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.store.hasDamageAfterSnapshot() {
		return nil, nil, errSnapshotTooOld
	}

	unreadable := func(err error) error {
		err = fmt.Errorf("this file or the snapshot's %s: %w", snapshotMeta, err)
		return s.store.unreadableSnapshot(id, filepath.Join(s.path, id, snapshotState), err)
	}
	meta, state, err := s.openState(id)
	if err != nil {
		return nil, nil, unreadable(err)
	}
	if err := s.readHeader(meta, state); err != nil {
		return nil, nil, unreadable(errors.Join(err, state.Close()))
	}
	return meta, state, nil
}

// openState returns a snapshot's metadata and its state file, once their checksums match.
// raft.FileSnapshotStore can do that too, but writes to the directory as soon as it is created.
func (s *Snapshots) openState(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	var meta struct {
		raft.SnapshotMeta
		CRC []byte
	}
	b, err := os.ReadFile(filepath.Join(s.path, id, snapshotMeta))
	if err != nil {
		return nil, nil, err
	}
	if err := json.Unmarshal(b, &meta); err != nil {
		return nil, nil, err
	}

	f, err := os.Open(filepath.Join(s.path, id, snapshotState))
	if err != nil {
		return nil, nil, err
	}
	sum := crc64.New(crc64.MakeTable(crc64.ECMA))
	if _, err := io.Copy(sum, io.NewSectionReader(f, 0, math.MaxInt64)); err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}
	if !bytes.Equal(sum.Sum(nil), meta.CRC) {
		return nil, nil, errors.Join(errors.New("CRC mismatch"), f.Close())
	}
	return &meta.SnapshotMeta, bufferedFile{bufio.NewReader(f), f}, nil
}

type bufferedFile struct {
	io.Reader
	io.Closer
}

// readHeader consumes the state file's header, checks it against meta and subtracts its length from
// meta.Size.
func (s *Snapshots) readHeader(meta *raft.SnapshotMeta, state io.Reader) error {
	want := snapshotHeader(*meta)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(state, got); err != nil || string(got) != string(want) {
		return errors.New("the metadata in the two files differs")
	}

	info, err := os.Stat(filepath.Join(s.path, meta.ID, snapshotState))
	if err != nil {
		return err
	}
	if info.Size() != meta.Size {
		return fmt.Errorf("the state is %d bytes, but the metadata says %d", info.Size(), meta.Size)
	}

	meta.Size -= int64(len(want))
	return nil
}

const headerPrefix = "dengine snapshot 1 "

// snapshotHeader returns the first line of a state file. It contains all the metadata except Size,
// which is not known yet, and Peers, which raft no longer uses.
func snapshotHeader(meta raft.SnapshotMeta) []byte {
	meta.Size = 0
	meta.Peers = nil
	b, _ := json.Marshal(meta) // cannot fail, since all fields are plain values
	return fmt.Appendf(nil, "%s%s\n", headerPrefix, b)
}

// load passes the latest snapshot, if any, to restore.
func (s *Snapshots) load(restore func(io.ReadCloser) error) error {
	id := s.latest().id
	if id == "" {
		return nil
	}

	_, state, err := s.Open(id)
	if err != nil {
		return err
	}

	// The checksum matched, so an error here means that a different version wrote the snapshot, not
	// that it is damaged.
	if err := restore(state); err != nil {
		return fmt.Errorf("restore snapshot %s in %s: %w", id, s.store.cfg.Dir.Path, err)
	}
	return nil
}

// LastDuration returns how long the last successful snapshot took, or zero if there has not been
// one since startup.
func (s *Snapshots) LastDuration() time.Duration { return time.Duration(s.lastDuration.Load()) }

func (s *Snapshots) abandoned() bool { return s.ctx.Err() != nil }

// outOfSpace reports whether the last snapshot failed for lack of space and would still not fit.
func (s *Snapshots) outOfSpace() bool { return disk.Free(s.path) < s.neededBytes.Load() }

// spaceHint returns text to append to a log write error. If compaction is blocked by a snapshot
// that does not fit, it says how much space is needed. Otherwise it is empty.
func (s *Snapshots) spaceHint() string {
	if !s.outOfSpace() {
		return ""
	}
	return fmt.Sprintf(" (compacting the log requires a snapshot, which needs %s)", disk.MiB(s.neededBytes.Load()))
}
