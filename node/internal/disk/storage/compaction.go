package storage

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/hashicorp/raft"
)

// This file decides when to take a snapshot, and which log entries to keep after one. raft itself
// would count entries, but the disk has room for a number of bytes: a key of 1 MiB that is
// overwritten again and again fills a disk after few entries.
//
//   - A snapshot is due when the log since the last snapshot is as large as that snapshot. It is
//     due earlier if the disk would otherwise lack the space for the next snapshot.
//   - Many short writes take longer to replay than their size suggests, so a periodic check also
//     limits the log in proportion to the state, both in entries and in bytes.
//   - The log that is kept after a snapshot, for followers that lag, is limited in the same way.
//   - While a snapshot needs the last free space, the log waits: the leader holds writes, and a
//     follower rejects appends.
const (
	// minLogBytes is the minimum of maxGrowth. Without it, the snapshot of a small state would be
	// written again and again.
	minLogBytes = 256 << 20
	// minEntries is the minimum of maxEntries, for the same reason.
	minEntries = 8192
	// stateBytesPerEntry is how many bytes of state allow one more log entry between snapshots. A lower
	// value means fewer disk writes but slower restarts.
	stateBytesPerEntry = 512
	// minGrowth is how much the log must grow between two snapshots even if the disk lacks space.
	minGrowth = 1 << 20
	// removalPoll is how often FreeDiskSpace checks whether removed segments have freed enough space.
	removalPoll = 5 * time.Millisecond
	// applyPoll is how often a node that has just started checks whether it has applied enough
	// entries for an overdue snapshot.
	applyPoll = 100 * time.Millisecond
)

// ErrNoRoom is returned for entries that the log cannot take until a snapshot has been written.
var ErrNoRoom = errors.New("the disk is nearly full: the log cannot grow until a snapshot is written")

// maxGrowth returns how many bytes the log may grow after a snapshot before the next snapshot is due.
func (s *Store) maxGrowth() uint64 {
	if s.cfg.SnapshotBytes > 0 {
		return s.cfg.SnapshotBytes
	}
	return max(minLogBytes, s.Snapshots.last().size)
}

// maxEntries returns the number of entries after a snapshot that makes the next snapshot due. It
// depends on the present state, not on the last snapshot, so that the disk follows when much data has
// been added or deleted.
func (s *Store) maxEntries() uint64 {
	if s.cfg.SnapshotThreshold > 0 {
		return s.cfg.SnapshotThreshold
	}
	return max(minEntries, s.cfg.StateBytes()/stateBytesPerEntry)
}

// isSlowToReplay reports whether the log since the last snapshot is out of proportion to the state.
// Counting entries is not enough, because one entry can hold thousands of writes.
func (s *Store) isSlowToReplay() bool {
	last, _ := s.LastIndex() // 0 if the store is closed already
	if last >= s.Snapshots.last().index+s.maxEntries() {
		return true
	}
	since, _ := s.sinceSnapshot()
	return s.cfg.SnapshotBytes == 0 && since >= max(minGrowth, 2*s.cfg.StateBytes())
}

// snapshotMayNotFit reports whether the disk may soon lack the space for the next snapshot, given
// the log size since the last one. The next snapshot is at most as large as the last one plus that
// log. While it is being written, the log may grow by twice as much.
func (s *Store) snapshotMayNotFit(since uint64) bool {
	return s.Snapshots.last().size+3*since+s.reserve > disk.Free(s.cfg.Dir.Path)
}

// snapshotDue reports whether the log has grown enough for another snapshot. attemptedAt is the
// number of bytes that had been written to the log in total when the last snapshot was attempted.
func (s *Store) snapshotDue(attemptedAt uint64) bool {
	since, written := s.sinceSnapshot()
	growth := max(minGrowth, s.Snapshots.last().size/8)
	if since < growth || written < attemptedAt+growth {
		return false
	}
	return since >= s.maxGrowth() || s.snapshotMayNotFit(since)
}

// removable returns the last entry that may be removed after a snapshot. The entries after it
// exceed neither TrailingLogs nor maxGrowth, nor a quarter of the free space. For a reachable
// follower that lacks earlier entries, removable keeps up to four times maxGrowth, but at most half
// of the free space. Otherwise, under many writes, this follower would need one snapshot after
// another. If a snapshot has failed for lack of space, removable keeps nothing. It never keeps a
// damaged entry. The caller must hold s.mu.
func (s *Store) removable(last uint64) uint64 {
	if s.Snapshots.lacksRoom() {
		return last
	}
	free := disk.Free(s.cfg.Dir.Path)
	usualBytes := min(s.maxGrowth(), free/4)
	maxBytes := min(4*s.maxGrowth(), free/2)
	index := max(last-min(last, s.cfg.TrailingLogs), s.size.cutoff(usualBytes))
	if slowest := s.minMatchIndex(); slowest < index {
		index = max(slowest, s.size.cutoff(maxBytes))
	}
	return max(index, s.damage.entry.Load())
}

// minMatchIndex returns the last index that all reachable followers have, or the maximum if this
// node is not leader.
func (s *Store) minMatchIndex() uint64 {
	if r := s.raft(); r != nil && r.State() == raft.Leader {
		return s.cfg.MinMatchIndex(r.CurrentTerm(), clock.Now().Add(-s.cfg.FollowerTimeout))
	}
	return math.MaxUint64
}

// compact removes the entries that need not be kept after the newest snapshot. raft does the same
// after each snapshot.
func (s *Store) compact() error {
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	if err := errors.Join(err1, err2); err != nil || first == 0 {
		return err
	}
	// The last entry stays: DeleteRange would mistake its removal for the removal of conflicting entries.
	return s.DeleteRange(first, min(s.Snapshots.last().index, last-1))
}

// belowReserve reports whether the disk has less free space than the next append may need, together
// with the rest of a snapshot that is being written.
func (s *Store) belowReserve() bool {
	unwritten := uint64(max(0, s.Snapshots.unwritten.Load()))
	return disk.Free(s.cfg.Dir.Path) < s.reserve+unwritten && !s.Snapshots.isAbandoned()
}

// LacksRoom reports whether the log must not grow until disk space is freed, by a snapshot or by
// the removal of segments. If neither is under way, LacksRoom is false, and the log may use all of
// the disk.
func (s *Store) LacksRoom() bool {
	return (s.snapshotting.Load() > 0 || s.files.IsFreeingSpace()) && s.belowReserve()
}

// MustHoldWrites reports whether a leader must hold its writes. That is the case if LacksRoom, and
// after a start if a snapshot of the earlier log is overdue. Followers accept entries in the latter
// case: they may need them to learn what is committed.
func (s *Store) MustHoldWrites() bool {
	needsSnapshotFirst := s.isOverdue.Load() && s.snapshotDue(0) && s.belowReserve()
	return needsSnapshotFirst || s.LacksRoom()
}

// TakeSnapshots takes a snapshot whenever one is due, until ctx is done. raft's own schedule is turned
// off. applied returns the index of the last entry that the state machine has applied.
func (s *Store) TakeSnapshots(ctx context.Context, applied func() uint64) {
	lastAtStart, _ := s.LastIndex() // 0 if the store is closed already
	// The interval is randomised, so that the nodes take their snapshots at different times.
	interval := func() <-chan time.Time {
		return time.After(s.cfg.SnapshotInterval + rand.N(s.cfg.SnapshotInterval))
	}
	timer := interval()
	var attemptedAt uint64
	for {
		isDue := false
		select {
		case <-s.mayBeDue:
			isDue = !s.Snapshots.lacksRoom() && (s.snapshotDue(attemptedAt) || s.needsRepair())
		case <-timer:
			timer = interval()
			isDue = s.isSlowToReplay() || s.snapshotDue(0) || s.needsRepair()
			if !isDue {
				runUntil(ctx, s.compact) // a follower for which entries were kept may have become unreachable
			}
		case <-ctx.Done():
			return
		}
		if !isDue {
			continue
		}
		index := applied()
		isSaved := index <= s.Snapshots.last().index && !s.isSnapshotDamaged()
		if s.isReplaying(index, lastAtStart) || isSaved {
			timer = time.After(applyPoll) // the state machine has not applied enough entries yet
			continue
		}
		_, attemptedAt = s.sinceSnapshot()
		s.Snapshot(ctx, func() error { return s.raft().Snapshot().Error() })
		s.isOverdue.Store(false)
	}
}

// isReplaying reports whether an overdue snapshot must wait, because the log of the earlier run has
// not been applied yet. A leader may have replaced the end of that log by fewer entries.
func (s *Store) isReplaying(applied, lastAtStart uint64) bool {
	last, _ := s.LastIndex() // 0 if the store is closed already
	return s.isOverdue.Load() && applied < min(lastAtStart, last)
}

// Snapshot calls take, which must take a snapshot, and blocks until take returns or ctx is done.
func (s *Store) Snapshot(ctx context.Context, take func() error) {
	s.snapshotting.Add(1)
	defer s.snapshotting.Add(-1)
	runUntil(ctx, take)
	if ctx.Err() == nil && s.Snapshots.lacksRoom() {
		runUntil(ctx, s.compact)
	}
}

// runUntil calls write, and blocks until it returns or ctx is done. So a node can stop although write
// hangs on its disk. The error is dropped: raft logs a snapshot that has failed, and a failed write
// to the log has already stopped the node.
func runUntil(ctx context.Context, write func() error) {
	done := make(chan struct{})
	go func() {
		_ = write()
		close(done)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
}
