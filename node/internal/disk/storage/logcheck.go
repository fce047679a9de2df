package storage

import (
	"errors"
	"fmt"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/raft"
)

// check verifies the log before raft reads it: the log must have every entry after the newest snapshot, which
// covers the entries up to snapshot, and no entry may be damaged. check also calls visit with each entry, and
// loads the newest entries into the cache.
func (s *Store) check(snapshot uint64, visit func(*raft.Log)) error {
	err := datadir.RecoverPanic(func() error { return s.checkEntries(snapshot, visit) })
	if err != nil {
		return datadir.Unreadable(s.cfg.Dir.Path, s.files.Path, err)
	}
	return nil
}

func (s *Store) checkEntries(snapshot uint64, visit func(*raft.Log)) error {
	dir := s.cfg.Dir.Path
	written, term := s.files.End()
	first, err := s.logDisk.FirstIndex()
	if err != nil {
		return err
	}
	last, err := s.logDisk.LastIndex()
	if err != nil {
		return err
	}
	if last > snapshot && first > snapshot+1 {
		return datadir.Damaged(dir, s.Snapshots.path,
			fmt.Errorf("the snapshot of the entries up to %d is missing: the log begins after them", first-1))
	}
	for index := first; index <= last && last > 0; index++ {
		l := new(raft.Log)
		err := s.logDisk.GetLog(index, l)
		if errors.Is(err, raft.ErrLogNotFound) && index <= snapshot {
			index = snapshot // the snapshot covers the missing entries
			continue
		}
		if err == nil && index == written && term != 0 && l.Term != term {
			err = fmt.Errorf("it has term %d, but the last entry was written with term %d", l.Term, term)
		}
		if err == nil && l.Type == raft.LogConfiguration {
			err = CheckMembers(l.Data)
		}
		if err != nil {
			return s.files.Damaged(index, err)
		}
		visit(l)
		s.track(l)
	}
	if last < written && snapshot < written {
		return datadir.Damaged(dir, s.files.Path, fmt.Errorf("the log ends with entry %d, but entry %d was written", last, written))
	}
	return nil
}

// CheckMembers returns an error if data, the encoded configuration in a log entry, is invalid. raft would
// panic at every start if such an entry were in the log.
func CheckMembers(data []byte) error {
	var c raft.Configuration
	if err := datadir.RecoverPanic(func() error { c = raft.DecodeConfiguration(data); return nil }); err != nil {
		return fmt.Errorf("decode the list of members: %w", err)
	}
	ids, addresses, voters := make(map[raft.ServerID]bool), make(map[raft.ServerAddress]bool), 0
	for _, s := range c.Servers {
		if s.ID == "" || s.Address == "" || ids[s.ID] || addresses[s.Address] || s.Suffrage < raft.Voter || s.Suffrage > raft.Staging {
			return fmt.Errorf("the list of members has an incomplete or duplicate member: %+v", s)
		}
		ids[s.ID], addresses[s.Address] = true, true
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	if voters == 0 {
		return errors.New("the list of members has no voter")
	}
	return nil
}

// checkGap returns an error if storing logs would leave a gap in the log that the newest snapshot does not
// cover.
func (s *Store) checkGap(logs []*raft.Log) error {
	n := len(logs)
	if n > 0 && logs[n-1].Index != logs[0].Index+uint64(n-1) {
		return fmt.Errorf("%d entries from %d to %d are not consecutive", n, logs[0].Index, logs[n-1].Index)
	}
	last, err := s.LastIndex()
	if err != nil || n == 0 || last == 0 || logs[0].Index <= last+1 {
		return nil // if the log cannot be read, the append will fail and stop the node
	}
	if covered := s.Snapshots.last().index; logs[0].Index > covered+1 {
		return fmt.Errorf("gap in the log: entry %d would follow entry %d, and the newest snapshot ends with entry %d", logs[0].Index, last, covered)
	}
	return nil
}

// checkCommitted returns an error if the entries from lo to hi include committed ones that no snapshot
// covers. raft would remove them if a leader sent other entries for the same indexes.
func (s *Store) checkCommitted(lo, hi uint64) error {
	r := s.raft.Load()
	if r == nil || lo > r.CommitIndex() {
		return nil
	}
	if covered, committed := s.Snapshots.last().index, min(hi, r.CommitIndex()); committed > covered {
		return fmt.Errorf("refused to remove committed entries up to %d: the newest snapshot ends with entry %d", committed, covered)
	}
	return nil
}
