package storage

import (
	"context"
	"errors"
	"fmt"
	"runtime"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
)

// deleteChunk is how many entries one bbolt transaction removes. Appends wait for the transaction,
// so it must be short.
const deleteChunk = 256

// logDisk stores the log, the term and the vote. It is a raftlog.Log, which tests can wrap to
// inject faults.
type logDisk interface {
	raft.LogStore
	raft.MonotonicLogStore
	raft.StableStore
	Close() error
}

// LogDisk is the name of logDisk for Config.WrapLog. A Store embeds it without exporting it.
type LogDisk = logDisk

// write calls do through DiskWatch.Do, and stops the node if do fails.
func (s *Store) write(what string, do func() error) error {
	err := s.Disk.Do(what, func() error {
		if err := injectFault(s.cfg.Dir.Path); err != nil {
			return err
		}
		if s.cfg.BeforeWrite != nil {
			if err := s.cfg.BeforeWrite(); err != nil {
				return err
			}
		}
		return do()
	})
	if err != nil {
		s.cfg.OnFailure(fmt.Errorf("cannot write to log %s (%w); "+
			"stopping because writes can no longer be stored; %s%s, then restart the node",
			s.files.Path, err, disk.Remedy(s.files.Path, err), s.Snapshots.roomHint()))
	}
	return err
}

// GetLog implements raft.LogStore. A damaged entry that has been applied counts as compacted, so raft
// sends a snapshot instead. If another entry is damaged, GetLog stops the node and terminates the calling
// goroutine: raft would panic if it got an error for an entry that it must apply.
func (s *Store) GetLog(index uint64, log *raft.Log) error {
	if s.exceedsBacklog(index) {
		syncs.Await(context.Background(), func() bool { return !s.exceedsBacklog(index) }, s.cfg.ApplyingChanged)
	}
	s.mu.RLock()
	hit := s.cache.get(index)
	s.mu.RUnlock()
	if hit == nil {
		hit = s.behind.get(index) // the cache may be too small for all entries that are not on disk yet
	}
	if hit != nil {
		*log = *hit
		return nil
	}
	err := s.logDisk.GetLog(index, log)
	if errors.Is(err, raft.ErrLogNotFound) && s.isReplacedBySnapshot(index) {
		*log = raft.Log{Index: index, Type: logReplaced}
		return nil
	}
	if err == nil || errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	if r := s.raft(); r != nil && index <= r.AppliedIndex() {
		s.giveUpEntry(index, err)
		return raft.ErrLogNotFound
	}
	s.cfg.OnFailure(s.files.Damaged(index, err))
	runtime.Goexit()
	return err
}

// logReplaced is the type of the entry that GetLog returns if isReplacedBySnapshot. The entry has term 0,
// so it conflicts with the leader's. Neither raft nor a peer would apply an entry of this type.
const logReplaced raft.LogType = 255

// isReplacedBySnapshot reports whether a missing entry is the first one after the snapshot, and raft
// still counts it as part of the log. When raft installs a snapshot, it empties the log, but keeps the
// old last index. It would then reject each append, because it cannot compare the entries. A conflict
// makes raft store the leader's entries, and correct its last index.
func (s *Store) isReplacedBySnapshot(index uint64) bool {
	r := s.raft()
	return r != nil && index == s.Snapshots.last().index+1 && index <= r.LastIndex()
}

// LastEntry returns the last entry that the log or the snapshot has. raft's own last index may be that of
// a log that a snapshot has replaced. If the entry cannot be read, the term is that of the snapshot.
func (s *Store) LastEntry() (index, term uint64) {
	index, term = s.SnapshotEnd()
	last, _ := s.LastIndex() // 0 if the store is closed
	if last <= index {
		return index, term
	}
	var entry raft.Log
	_ = s.GetLog(last, &entry)
	return last, max(term, entry.Term)
}

// exceedsBacklog reports whether GetLog must wait until the state machine is closer to an index. raft
// queues 128 batches of any size for the state machine, so after a start it would hold the whole log
// in memory. An idle state machine delays nothing, since it may be waiting for this very entry.
func (s *Store) exceedsBacklog(index uint64) bool {
	if s.cfg.ApplyingIndex == nil {
		return false
	}
	applying := s.cfg.ApplyingIndex.Load()
	if applying == 0 {
		return false
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.size.after(applying) > s.size.after(index)+s.cfg.BacklogBytes
}

// StoreLog implements raft.LogStore.
func (s *Store) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. When it returns, the entries are on disk, except for those that
// mayWriteBehind lets a leader send first.
func (s *Store) StoreLogs(logs []*raft.Log) error {
	err := s.checkGap(logs)
	if err != nil {
		return err
	}
	if losesWrites() || mayWriteBehind(s.raft(), logs) {
		err = s.behind.add(logs, s.append)
	} else {
		err = s.behind.flush() // queued entries must reach the disk first
		if err == nil {
			err = s.append(logs)
		}
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range logs {
		s.track(l)
	}
	return nil
}

// track adds l, the next entry of the log, to the cache and to the size of the log.
func (s *Store) track(l *raft.Log) {
	s.cache.add(l)
	isNewStep := s.size.add(l.Index, uint64(logBytes(l)))
	if isNewStep {
		s.checkForSnapshot()
	}
}

// checkForSnapshot makes TakeSnapshots check now whether a snapshot is due.
func (s *Store) checkForSnapshot() {
	select {
	case s.mayBeDue <- struct{}{}:
	default:
	}
}

// sinceSnapshot returns the size of the entries after the newest snapshot, and how many bytes have
// been written to the log in total.
func (s *Store) sinceSnapshot() (since, written uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.size.after(s.Snapshots.last().index), s.size.total
}

// append writes logs to disk and syncs them.
func (s *Store) append(logs []*raft.Log) error {
	return s.write("append to the log", func() error { return s.logDisk.StoreLogs(logs) })
}

// IsMonotonic implements raft.MonotonicLogStore. It returns true for every log store, so that raft
// empties the log after it has installed a snapshot. Otherwise, the log could keep entries that were
// never committed, and this node would send them to followers once it leads.
func (s *Store) IsMonotonic() bool { return true }

// Close writes all entries that are not on disk yet, and closes the log.
func (s *Store) Close() error {
	err := s.behind.flush()
	s.behind.wg.Wait()
	if err != nil {
		err = fmt.Errorf("write the last entries of the log: %w", err)
	}
	return errors.Join(err, s.logDisk.Close())
}

// DeleteRange implements raft.LogStore. When raft compacts the log, DeleteRange may remove fewer
// entries than raft asks for; see Store.removable.
//
// The order of removal leaves no gap in the log if the node is killed in the meantime. Compaction removes
// the oldest entries first. Conflicting entries at the end of the log are removed newest first.
func (s *Store) DeleteRange(lo, hi uint64) error {
	if err := s.checkCommitted(lo, hi); err != nil {
		return err
	}
	if err := s.behind.flush(); err != nil {
		return err
	}
	last, err := s.logDisk.LastIndex()
	if err != nil {
		return fmt.Errorf("read the log's last index: %w", err)
	}
	if last == 0 { // raft compacts an empty log from index 0, at which the loop below would not end
		return nil
	}
	hi = s.prepareDelete(lo, hi, last)
	chunk := uint64(deleteChunk)
	if s.logDisk.IsMonotonic() { // raft-wal removes any number of entries with one fsync
		chunk = hi - lo + 1
	}
	isCompaction := hi < last
	for lo <= hi {
		from := lo
		to := hi
		if isCompaction {
			to = min(lo+chunk-1, hi)
			lo = to + 1
		} else {
			from = hi - min(hi-lo, chunk-1)
			hi = from - 1
		}
		err := s.write("remove log entries", func() error { return s.logDisk.DeleteRange(from, to) })
		if err != nil {
			return err
		}
	}
	return nil
}

// prepareDelete decides which of the entries from lo to hi are to be removed, and returns the last
// of them. It drops these entries from memory.
func (s *Store) prepareDelete(lo, hi, last uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if hi >= last {
		s.size.dropFrom(lo)
	} else {
		hi = min(hi, s.removable(last))
		s.size.dropTo(hi)
	}
	if hi >= lo {
		s.cache.drop(lo, hi)
	}
	return hi
}

// Path returns the path of the log's file or directory.
func (s *Store) Path() string { return s.files.Path }

// Bytes returns the size of all entries in the log.
func (s *Store) Bytes() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.size.after(0)
}

// Set implements raft.StableStore.
func (s *Store) Set(key, val []byte) error {
	return s.write("write the vote", func() error { return s.logDisk.Set(key, val) })
}

// keyTerm is the key under which raft stores the current term.
const keyTerm = "CurrentTerm"

// SetUint64 implements raft.StableStore.
func (s *Store) SetUint64(key []byte, val uint64) error {
	if string(key) != keyTerm { // the term of a vote stays in memory until Set writes the candidate
		return s.logDisk.SetUint64(key, val)
	}
	// raft sets the same term again when a candidate hears from the leader. On a slow disk, that write
	// would delay the response until the new leader has given up.
	if val != 0 && val == s.writtenTerm.Load() {
		return s.Disk.Failure()
	}
	s.Disk.BeginTerm()
	return s.write("write the term", func() error {
		err := s.logDisk.SetUint64(key, val)
		if err == nil {
			s.writtenTerm.Store(val)
		}
		return err
	})
}

// SetTerm sets raft's current term. Call it only before raft runs.
func (s *Store) SetTerm(term uint64) error { return s.SetUint64([]byte(keyTerm), term) }

// StableStore returns the StableStore for a running raft. If a write fails, it terminates the calling
// goroutine instead of returning an error: raft would panic, and with it the whole program. By
// then, the failed write has already stopped the node.
func (s *Store) StableStore() raft.StableStore { return votes{s} }

type votes struct{ *Store }

// Set implements raft.StableStore.
func (v votes) Set(key, val []byte) error { return orExit(v.Store.Set(key, val)) }

// SetUint64 implements raft.StableStore.
func (v votes) SetUint64(key []byte, val uint64) error { return orExit(v.Store.SetUint64(key, val)) }

// orExit returns nil, or terminates the calling goroutine if err is not nil.
func orExit(err error) error {
	if err != nil {
		runtime.Goexit()
	}
	return nil
}
