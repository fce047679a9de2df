package storage

import (
	"errors"
	"fmt"
	"os"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/raft"
)

// verifyLog checks the log before raft reads it. Every entry after snapshotIndex must be present
// and intact, as must the last entry. Along the way, it calls visit for each entry and warms the
// cache.
func (s *Store) verifyLog(snapshotIndex uint64, visit func(*raft.Log)) error {
	err := datadir.RecoverPanic(func() error { return s.verifyEntries(snapshotIndex, visit) })
	if pathErr, ok := errors.AsType[*os.PathError](err); ok && datadir.IsDenied(err) {
		return datadir.Unreadable(s.cfg.Dir.Path, pathErr.Path, pathErr.Err)
	}
	if err != nil {
		return datadir.Unreadable(s.cfg.Dir.Path, s.files.Path, err)
	}
	return nil
}

func (s *Store) verifyEntries(snapshotIndex uint64, visit func(*raft.Log)) error {
	dir := s.cfg.Dir.Path
	first, err := s.logDisk.FirstIndex()
	if err != nil {
		return err
	}
	last, err := s.logDisk.LastIndex()
	if err != nil {
		return err
	}
	if last > snapshotIndex && first > snapshotIndex+1 {
		return datadir.Damaged(dir, s.Snapshots.path,
			fmt.Errorf("the snapshot covering entries up to %d is missing, and the log starts after them", first-1))
	}

	err = s.files.Scan(func(index uint64, l *raft.Log, err error) error {
		if err != nil && index <= snapshotIndex && index < last {
			s.markEntryDamaged(index, err)
			return nil
		}
		if err != nil {
			return s.files.Damaged(index, err)
		}

		if l.Type == raft.LogConfiguration {
			if err := CheckMembers(l.Data); err != nil {
				return s.files.Damaged(index, err)
			}
		}

		visit(l)
		s.track(l)
		return nil
	})
	if err != nil {
		return err
	}

	return s.files.CheckEnd(snapshotIndex)
}

// IsLogReplaced reports whether the log ends before the latest snapshot or conflicts with the
// snapshot's last entry (Raft paper, figure 13). raft normally empties such a log after installing a
// snapshot, but the node may have been killed before it got that far.
func (s *Store) IsLogReplaced() (bool, error) {
	index, term := s.SnapshotEnd()
	last, err := s.LastIndex()
	if err != nil || last == 0 {
		return false, err
	}

	logged, ok := s.files.Term(index)
	conflicts := ok && logged != term
	return last < index || conflicts, nil
}

// RemoveReplacedLog empties the log if IsLogReplaced.
func (s *Store) RemoveReplacedLog() error {
	if replaced, err := s.IsLogReplaced(); err != nil || !replaced {
		return err
	}

	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	return s.DeleteRange(first, last)
}

// CheckMembers validates the encoded configuration from a log entry. An invalid configuration in
// the log would make raft panic on every startup.
func CheckMembers(data []byte) error {
	var c raft.Configuration
	err := datadir.RecoverPanic(func() error {
		c = raft.DecodeConfiguration(data)
		return nil
	})
	if err != nil {
		return fmt.Errorf("decode the member list: %w", err)
	}

	ids := map[raft.ServerID]bool{}
	addresses := map[raft.ServerAddress]bool{}
	for _, s := range c.Servers {
		incomplete := s.ID == "" || s.Address == "" || s.Suffrage < raft.Voter || s.Suffrage > raft.Staging
		if incomplete || ids[s.ID] || addresses[s.Address] {
			return fmt.Errorf("the member list contains an incomplete or duplicate member: %+v", s)
		}
		ids[s.ID] = true
		addresses[s.Address] = true
	}

	if countVoters(c) == 0 {
		return errors.New("the member list contains no voters")
	}
	return nil
}

func countVoters(c raft.Configuration) (voters int) {
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	return voters
}

// checkGap returns an error if appending logs would create a gap that the latest snapshot does not
// cover, or if the log is empty and the new entries end before that snapshot does.
func (s *Store) checkGap(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}

	from := logs[0].Index
	to := logs[len(logs)-1].Index
	if to != from+uint64(len(logs)-1) {
		return fmt.Errorf("%d entries from %d to %d are not consecutive", len(logs), from, to)
	}

	last, err := s.LastIndex()
	if err != nil {
		return nil // the append will fail too, and stop the node
	}
	covered := s.Snapshots.latest().index
	if last == 0 && to < covered { // would leave a gap before the entries that follow the snapshot
		return fmt.Errorf("the log would end at entry %d, but the newest snapshot ends at entry %d", to, covered)
	}
	if last > 0 && from > max(last, covered)+1 {
		return fmt.Errorf("gap in the log: entry %d would follow entry %d, and the newest snapshot ends at entry %d",
			from, last, covered)
	}
	return nil
}

// checkCommitted returns an error if the range [lo, hi] includes committed entries that are not
// covered by a snapshot. raft would delete them if a leader sent conflicting entries.
func (s *Store) checkCommitted(lo, hi uint64) error {
	r := s.raft()
	if r == nil || lo > r.CommitIndex() {
		return nil
	}

	covered := s.Snapshots.latest().index
	committed := min(hi, r.CommitIndex())
	if committed > covered {
		return fmt.Errorf("refusing to remove committed entries up to %d: the newest snapshot ends at entry %d",
			committed, covered)
	}
	return nil
}
