package storage

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// A node only notices that its snapshot or an old log entry is damaged when it reads it, usually on
// behalf of a lagging follower. Stopping at that point would leave the cluster two members short,
// so the node repairs anything that it has another copy of:
//
//   - The in-memory state covers the snapshot and all applied entries, so these can be replaced by
//     writing a new snapshot.
//   - The snapshot covers all entries up to its last index, so a damaged one can be compacted away
//     along with everything before it.

// knownDamage records repairable damage that a Store has found.
type knownDamage struct {
	snapshot atomic.Value  // ID of the most recent unreadable snapshot
	entry    atomic.Uint64 // index of the last unreadable entry; the log will be compacted up to here
}

// isSnapshotDamaged reports whether the latest snapshot was found to be unreadable.
func (s *Store) isSnapshotDamaged() bool { return s.damage.snapshot.Load() == s.Snapshots.latest().id }

// needsRepair reports whether there is known damage that requires a new snapshot.
func (s *Store) needsRepair() bool { return s.isSnapshotDamaged() || s.hasDamageAfterSnapshot() }

// hasDamageAfterSnapshot reports whether there is a damaged entry that the latest snapshot does not
// cover.
func (s *Store) hasDamageAfterSnapshot() bool {
	return s.damage.entry.Load() > s.Snapshots.latest().index
}

// errSnapshotTooOld prevents raft from sending a snapshot in place of a damaged entry that the
// snapshot does not cover. The follower would discard its log, which may extend beyond that
// snapshot.
var errSnapshotTooOld = errors.New("the snapshot ends before a damaged log entry; writing a new snapshot")

// unreadableSnapshot returns the error for a snapshot file that could not be read. If the file is
// damaged and raft is running, it also schedules a new snapshot.
func (s *Store) unreadableSnapshot(id, file string, cause error) error {
	err := datadir.Unreadable(s.cfg.Dir.Path, file, cause)
	if s.raft() == nil || !errors.Is(err, datadir.ErrDamaged) {
		return err
	}
	if id != s.Snapshots.latest().id { // just superseded by a newer snapshot
		return fmt.Errorf("read %s: %w", file, cause)
	}

	if s.damage.snapshot.Swap(id) != id {
		s.checkForSnapshot()
	}
	return fmt.Errorf("%w: %s: %w; writing a new snapshot from memory. "+
		"Do not restart the node until it is complete, and check the disk", datadir.ErrDamaged, file, cause)
}

// markEntryDamaged records damage to an entry that is already reflected in the state or the
// snapshot. The entry is compacted away once a snapshot covers it.
func (s *Store) markEntryDamaged(index uint64, cause error) {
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
