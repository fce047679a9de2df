package storage

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// A node notices damage to its snapshot or to an old log entry only when it reads them, usually because
// a follower needs them. If the node stopped then, the cluster would be down two members. So a node
// replaces what it has a second copy of:
//
//   - The state in memory covers the snapshot and all applied entries. The node writes a new
//     snapshot.
//   - The snapshot covers all entries up to its last index. The node removes a damaged one, with all
//     earlier ones, as a compaction would.

// knownDamage is the damage that a Store has found and can repair.
type knownDamage struct {
	snapshot atomic.Value  // the id of the last snapshot that could not be read
	entry    atomic.Uint64 // the index of the last log entry that could not be read; the log is removed up to it
}

// isSnapshotDamaged reports whether the newest snapshot could not be read.
func (s *Store) isSnapshotDamaged() bool { return s.damage.snapshot.Load() == s.Snapshots.last().id }

// needsRepair reports whether damage has been found that only a new snapshot repairs.
func (s *Store) needsRepair() bool { return s.isSnapshotDamaged() || s.awaitsSnapshotOfEntry() }

// awaitsSnapshotOfEntry reports whether a damaged entry follows the newest snapshot.
func (s *Store) awaitsSnapshotOfEntry() bool { return s.damage.entry.Load() > s.Snapshots.last().index }

// errSnapshotTooOld keeps raft from sending a snapshot in place of a later entry. The follower would
// drop its log, which may continue after that snapshot.
var errSnapshotTooOld = errors.New("the snapshot ends before a damaged log entry; writing a new snapshot")

// unreadableSnapshot returns the error for a file of a snapshot that could not be read. If the file
// is damaged and raft runs, it also makes a new snapshot due.
func (s *Store) unreadableSnapshot(id, file string, cause error) error {
	err := datadir.Unreadable(s.cfg.Dir.Path, file, cause)
	if s.raft() == nil || !errors.Is(err, datadir.ErrDamaged) {
		return err
	}
	if id != s.Snapshots.last().id { // a newer snapshot has just replaced it
		return fmt.Errorf("read %s: %w", file, cause)
	}
	if s.damage.snapshot.Swap(id) != id {
		s.checkForSnapshot()
	}
	return fmt.Errorf("%w: %s: %w; writing a new snapshot from memory. Do not restart the node until it is complete, and check the disk",
		datadir.ErrDamaged, file, cause)
}

// giveUpEntry records damage to a log entry whose effect is already in the state or the snapshot. The
// next compaction after a snapshot that covers the entry removes it.
func (s *Store) giveUpEntry(index uint64, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index <= s.damage.entry.Load() {
		return
	}
	s.damage.entry.Store(index)
	s.cfg.Logger.Error("replacing a damaged log entry with a snapshot; no data was lost, but check the disk",
		"log-path", s.files.Path, "index", index, "error", cause)
	s.checkForSnapshot()
}
