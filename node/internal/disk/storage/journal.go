package storage

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/hashicorp/raft"
)

// This file decides when the log uses its journal, and when the journal is checkpointed. See
// docs/internals/state.md.

const opCheckpoint = "checkpoint the log's journal"

// endSyncDelay is how long after an append the log's end marker is synced. Until then, a power failure
// can leave the marker unable to tell a damaged record from a torn one.
const endSyncDelay = time.Second

func isOutOfSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// startJournal makes appends use the journal, unless it would take space that the log needs.
func (s *Store) startJournal() error {
	var err error = syscall.ENOSPC
	if s.free() >= s.reserve+raftlog.JournalBytes {
		err = s.files.StartJournal()
	}
	if isOutOfSpace(err) {
		s.cfg.Logger.Warn("the disk is too full for the log's journal, so writes will be slower until the next restart",
			"log-path", s.files.Path)
		return nil
	}
	if err != nil {
		return fmt.Errorf("start the log's journal: %w", err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	var syncing sync.WaitGroup
	syncing.Go(func() { s.syncEnd(ctx) })
	s.stopSyncingEnd = func() {
		cancel()
		syncing.Wait()
	}
	return nil
}

// syncEnd syncs the log's end marker shortly after each append to the journal, until ctx is done or a
// write fails. On a slow disk, it waits longer, so that it takes at most a tenth of the disk's time.
func (s *Store) syncEnd(ctx context.Context) {
	var took time.Duration
	for {
		select {
		case <-s.appended:
		case <-ctx.Done():
			return
		}
		if !clock.Sleep(ctx, min(max(endSyncDelay, 10*took), 30*endSyncDelay)) {
			return
		}

		start := clock.Now()
		err := s.Disk.doInBackground("record the end of the log", func() error { return s.writeWithFaults(endFsyncs, s.files.SyncEnd) })
		if s.stopIfFailed(err) != nil {
			return
		}
		took = time.Since(start)
	}
}

// KeepJournal makes Close leave the journal as a crash would. A node that has failed cannot be sure
// that the files in its directory are still the ones that it has open.
func (s *Store) KeepJournal() { s.canEmptyJournal.Store(false) }

// stopJournal empties the journal, so that older versions can open the directory. If the log has not
// been verified or a write has failed, it leaves everything for the next start to examine.
func (s *Store) stopJournal() error {
	if !s.canEmptyJournal.Load() || s.Disk.Failure() != nil || !s.files.HasJournal() {
		return nil
	}

	err := s.Disk.Do("empty the log's journal", func() error { return s.writeBolt(stopFsyncs, s.files.StopJournal) })
	if isOutOfSpace(err) {
		s.cfg.Logger.Warn("the disk is too full to empty the log's journal; no data was lost, "+
			"but older versions will refuse the data directory", "error", err)
		return nil
	}
	return err
}

// append writes logs to disk and syncs them.
func (s *Store) append(logs []*raft.Log) error {
	const op = "append to the log"
	store := func() error { return s.logDisk.StoreLogs(logs) }
	if !s.files.CanJournal(logs) {
		return s.writeLog(op, store)
	}

	err := s.Disk.doShort(op, func() error { return s.writeWithFaults(journalFsyncs, store) })
	if err != nil {
		return s.stopIfFailed(err)
	}

	select {
	case s.appended <- struct{}{}:
	default:
	}
	if s.files.CheckpointDue() && !s.checkpointing.Swap(true) {
		s.checkpoints.Go(s.checkpointInBackground)
	}
	return nil
}

// checkpointInBackground runs a checkpoint that appends and votes do not have to wait for.
func (s *Store) checkpointInBackground() {
	defer s.checkpointing.Store(false)
	_ = s.writeLogInBackground(opCheckpoint, s.files.Checkpoint) // a failure stops the node
}

// checkpointBytes returns the disk space that the next checkpoint may take. bbolt leaves its pages half
// empty.
func (s *Store) checkpointBytes() uint64 { return 2 * s.files.JournaledBytes() }

// free returns the disk space that will be free after the next checkpoint.
func (s *Store) free() uint64 {
	free := disk.Free(s.cfg.Dir.Path)
	return free - min(free, s.checkpointBytes())
}
