package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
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
	"github.com/hashicorp/raft"
)

// Names that raft.FileSnapshotStore uses.
const (
	snapshotsDir  = "snapshots"
	snapshotMeta  = "meta.json"
	snapshotState = "state.bin"
	partialSuffix = ".tmp" // of the directory of a snapshot that is still being written
)

// previousState is the name of the previous snapshot's state while closePaced frees its space.
const previousState = "previous" + partialSuffix

// Snapshots is raft's SnapshotStore. It uses raft.FileSnapshotStore, and is stricter in three ways:
//   - Damaged metadata is detected. The state file, which has a checksum, begins with a copy of it.
//   - Only the newest snapshot is offered to raft. If that were damaged, raft would silently
//     restore an older one, and the log entries after the older one may be gone.
//   - The files of a failed snapshot are removed, so that they do not fill the disk.
type Snapshots struct {
	// Abandon cancels the snapshots that are being written, and prevents new ones.
	Abandon context.CancelFunc
	ctx     context.Context // cancelled by Abandon

	store       *Store
	files       *raft.FileSnapshotStore
	path        string
	closing     sync.Mutex                   // held while a sink is closed, which changes newest
	newest      atomic.Pointer[snapshotInfo] // zero if there is none
	took        atomic.Int64                 // see Took
	neededBytes atomic.Uint64                // of the last snapshot, if they were not free; else 0

	// unwritten is how many bytes of a snapshot are still to be written, while the disk may lack
	// space. The log must leave them free.
	unwritten atomic.Int64
}

// snapshotInfo is what a Store needs to know of a snapshot.
type snapshotInfo struct {
	id    string // name of the directory
	index uint64 // last log index that the snapshot covers
	term  uint64 // of that entry
	size  uint64 // in bytes
}

// last returns the newest snapshot, or the zero value if there is none.
func (s *Snapshots) last() snapshotInfo { return *s.newest.Load() }

// SnapshotEnd returns the index and the term of the last entry that the newest snapshot covers, or
// zeros if there is no snapshot.
func (s *Store) SnapshotEnd() (index, term uint64) {
	newest := s.Snapshots.last()
	return newest.index, newest.term
}

// openSnapshots removes incomplete snapshots, and reads the metadata of the newest complete one.
func openSnapshots(store *Store) (*Snapshots, error) {
	dir := store.cfg.Dir.Path
	s := &Snapshots{store: store, path: filepath.Join(dir, snapshotsDir)}
	s.newest.Store(new(snapshotInfo))
	s.ctx, s.Abandon = context.WithCancel(context.Background())
	err := s.removePartial("*")
	if err != nil {
		return nil, err
	}
	// A node that was killed may have left the name of the newest snapshot unsynced. The log must not
	// be compacted up to a snapshot that a power failure can take away.
	err = durable.SyncDir(s.path)
	if errors.Is(err, os.ErrNotExist) {
		err = durable.MkdirAll(s.path, 0o700)
	}
	if err == nil {
		s.files, err = raft.NewFileSnapshotStoreWithLogger(dir, math.MaxInt, store.cfg.Logger) // see removeAllBut
	}
	if err != nil {
		return nil, fmt.Errorf("open the snapshots in %s: %w: %s", s.path, err, disk.Remedy(s.path, err))
	}
	newest, err := s.List()
	if len(newest) > 0 {
		meta := newest[0]
		s.newest.Store(&snapshotInfo{meta.ID, meta.Index, meta.Term, uint64(meta.Size)})
	}
	return s, err
}

// idNumbers returns the term, the index and the time of creation, of which the id of a snapshot
// consists. It returns nil if id is not that of a snapshot.
func idNumbers(id string) []uint64 {
	n := make([]uint64, 3)
	_, err := fmt.Sscanf(id, "%d-%d-%d", &n[0], &n[1], &n[2])
	if err != nil || fmt.Sprintf("%d-%d-%d", n[0], n[1], n[2]) != id {
		return nil
	}
	return n
}

// ids returns the ids of all complete snapshots, the newest first. It ignores other files.
func (s *Snapshots) ids() (ids []string, err error) {
	entries, err := os.ReadDir(s.path)
	if err != nil {
		return nil, fmt.Errorf("list the snapshots: %w", err)
	}
	for _, e := range entries {
		if idNumbers(e.Name()) != nil {
			ids = append(ids, e.Name())
		}
	}
	slices.SortFunc(ids, func(a, b string) int { return slices.Compare(idNumbers(b), idNumbers(a)) })
	return ids, nil
}

// removeAllBut removes all complete snapshots but one. It goes by their names. raft would go by their
// metadata, and so could keep a damaged snapshot in place of the new one.
func (s *Snapshots) removeAllBut(newest string) error {
	ids, err := s.ids()
	for _, id := range ids {
		if id != newest {
			err = errors.Join(err, os.RemoveAll(filepath.Join(s.path, id)))
		}
	}
	return err
}

// readMeta reads the metadata of a snapshot, and compares it with the snapshot's id.
func (s *Snapshots) readMeta(id string) (*raft.SnapshotMeta, error) {
	path := filepath.Join(s.path, id, snapshotMeta)
	var meta raft.SnapshotMeta
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &meta)
	}
	matchesID := meta.ID == id && strings.HasPrefix(id, fmt.Sprintf("%d-%d-", meta.Term, meta.Index))
	if err == nil && (!matchesID || meta.Version != raft.SnapshotVersionMax) {
		err = fmt.Errorf("the metadata belongs to another snapshot: %s at entry %d of term %d, version %d",
			meta.ID, meta.Index, meta.Term, meta.Version)
	}
	if err != nil {
		return nil, s.store.unreadableSnapshot(id, path, err)
	}
	return &meta, nil
}

// List implements raft.SnapshotStore. It returns only the newest snapshot.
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

// Open implements raft.SnapshotStore. It reads the whole state once to verify the checksum before
// it returns.
func (s *Snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.store.awaitsSnapshotOfEntry() {
		return nil, nil, errSnapshotTooOld
	}
	meta, state, err := s.files.Open(id)
	if err == nil {
		if err = s.readHeader(meta, state); err != nil {
			err = errors.Join(err, state.Close())
		}
	}
	if err != nil {
		err = fmt.Errorf("this file or the snapshot's %s: %w", snapshotMeta, err)
		return nil, nil, s.store.unreadableSnapshot(id, filepath.Join(s.path, id, snapshotState), err)
	}
	return meta, state, nil
}

// readHeader reads the header at the start of state and compares it with meta. It then sets
// meta.Size to the size of what follows the header.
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

// snapshotHeader returns the line with which a state file begins. It holds the metadata, except for
// the size, which is unknown at that time, and Peers, which raft no longer uses.
func snapshotHeader(meta raft.SnapshotMeta) []byte {
	meta.Size = 0
	meta.Peers = nil
	b, _ := json.Marshal(meta) // all fields are plain values, which can always be encoded
	return fmt.Appendf(nil, "dengine snapshot 1 %s\n", b)
}

// load calls restore with the state of the newest snapshot, if there is one.
func (s *Snapshots) load(restore func(io.ReadCloser) error) error {
	id := s.last().id
	if id == "" {
		return nil
	}
	_, state, err := s.Open(id)
	if err != nil {
		return err
	}
	// The checksum matches, so an error here is not damage: another version has written the state.
	if err := restore(state); err != nil {
		return fmt.Errorf("restore snapshot %s in %s: %w", id, s.store.cfg.Dir.Path, err)
	}
	return nil
}

// LastDuration returns how long the last complete snapshot took, or 0 if none was taken since the
// start.
func (s *Snapshots) LastDuration() time.Duration { return time.Duration(s.took.Load()) }

func (s *Snapshots) isAbandoned() bool { return s.ctx.Err() != nil }

// lacksRoom reports whether the last snapshot failed for lack of space, and the disk still has too
// little.
func (s *Snapshots) lacksRoom() bool { return disk.Free(s.path) < s.neededBytes.Load() }

// roomHint returns an addition to the error of a failed write to the log. It says how much space a
// snapshot needs, if the log could not be shortened because that space is missing.
func (s *Snapshots) roomHint() string {
	if !s.lacksRoom() {
		return ""
	}
	return fmt.Sprintf(" (compacting the log requires a snapshot, which needs %s)", disk.MiB(s.neededBytes.Load()))
}
