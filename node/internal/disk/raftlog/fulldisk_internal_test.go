package raftlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/test/harness"
)

// A fullDiskWrite changes a log of the entries from 1 to 4, of which the last awaits a checkpoint.
type fullDiskWrite struct {
	do          func(*Log) error
	freeBytes   uint64 // lets it make some progress
	first, last uint64 // afterwards
}

func fullDiskWrites() map[string]fullDiskWrite {
	return map[string]fullDiskWrite{
		"append to a segment": {func(l *Log) error { return l.StoreLog(largeEntry(5)) }, largeBytes / 2, 1, 5},
		"append to raft.db": {func(l *Log) error {
			l.tail.open.Store(false)
			return l.StoreLog(largeEntry(5))
		}, largeBytes / 2, 1, 5},
		"checkpoint": {func(l *Log) error { return l.transactInBackground(opCheckpoint, l.checkpoint) }, 0, 1, 4},
		"compaction": {func(l *Log) error { return l.DeleteRange(1, 3) }, 0, 4, 4},
		"truncation": {func(l *Log) error { return l.DeleteRange(4, 4) }, 0, 1, 3},
	}
}

// start returns once the write is waiting for the removal of filler.
func (w fullDiskWrite) start(t *testing.T) (log *Log, filler string, done <-chan error) {
	t.Helper()
	disks := harness.NewSmallDisks(t)
	path := t.TempDir()
	disks.Mount(path, 8<<10)
	harness.RequireHolePunching(t, path)
	dir, err := datadir.Open(filepath.Join(path, "n1"), "n1")
	must(t, err)
	t.Cleanup(func() { dir.Close() })

	log = startLog(t, dir)
	refusals := make(chan error, 100)
	log.onFull = func(err error) bool {
		select {
		case refusals <- err:
		default:
		}
		return true
	}
	appendLarge(t, log, 2, 3)
	must(t, log.transact(opCheckpoint, log.checkpoint))
	appendLarge(t, log, 4, 4)
	must(t, log.ReleaseSpace())

	filler = filepath.Join(path, "filler")
	must(t, os.WriteFile(filler, make([]byte, disk.Free(path)-w.freeBytes), 0o600))
	result := make(chan error, 1)
	go func() { result <- w.do(log) }()
	if !harness.Within(harness.WaitTimeout, func() bool { return len(refusals) > 1 || len(result) > 0 }) || len(result) > 0 {
		t.Fatalf("the write returned %v, want it to wait", harness.Receive(t, "the write", result))
	}
	if !log.IsWaitingForSpace() {
		t.Error("IsWaitingForSpace = false during the wait")
	}
	return log, filler, result
}

func wantEntriesAfterRestart(t *testing.T, log *Log, first, last uint64) {
	t.Helper()
	must(t, log.Close())
	log = startLog(t, log.dir)
	must(t, log.CheckEnd(0))
	if got := readAll(t, log); got[0].Index != first || got[len(got)-1].Index != last {
		t.Errorf("the log has entries %d to %d, want %d to %d", got[0].Index, got[len(got)-1].Index, first, last)
	}
	wantLarge(t, log, max(first, 2), last)
}

func TestWritesWaitWhileAnotherProgramFillsDisk(t *testing.T) {
	for name, w := range fullDiskWrites() {
		t.Run(name, func(t *testing.T) {
			log, filler, done := w.start(t)
			wantLarge(t, log, 2, 4)

			must(t, os.Remove(filler))
			must(t, harness.Receive(t, "the write", done))
			if log.IsWaitingForSpace() {
				t.Error("IsWaitingForSpace = true after the write")
			}
			wantEntriesAfterRestart(t, log, w.first, w.last)
		})
	}
}

func TestWriteThatStopsWaitingForSpaceChangesNothing(t *testing.T) {
	for name, w := range fullDiskWrites() {
		t.Run(name, func(t *testing.T) {
			log, filler, done := w.start(t)
			log.StopWaitingForSpace()
			if err := harness.Receive(t, "the write", done); !errors.Is(err, ErrClosed) {
				t.Errorf("error = %v, want ErrClosed", err)
			}

			must(t, os.Remove(filler))
			wantEntriesAfterRestart(t, log, 1, 4)
		})
	}
}

// With its large entries in segments, raft.db can be so small that a copy takes twice as much.
func TestShrinkSkipsCopyThatDoesNotFit(t *testing.T) {
	disks := harness.NewSmallDisks(t)
	for n := range uint64(8) {
		path := t.TempDir()
		disks.Mount(path, 8<<10)
		dir, err := datadir.Open(filepath.Join(path, "n1"), "n1")
		must(t, err)
		log := startLog(t, dir)
		must(t, log.StoreLogs(entries(2, 2+10*n)))
		must(t, log.DeleteRange(1, 1+10*n))
		must(t, log.Close())

		must(t, os.WriteFile(filepath.Join(path, "filler"), make([]byte, disk.Free(path)-n%2*blockBytes), 0o600))
		if err := errors.Join(Shrink(dir), dir.Close()); err != nil {
			t.Error(err)
		}
	}
}

func TestOnlyWritesThatLackSpaceAreRetried(t *testing.T) {
	t.Parallel()
	log := openLog(t, openDir(t))
	log.onFull = func(error) bool { return true }

	for failure, wantRetry := range map[error]bool{
		&os.PathError{Op: "write", Err: syscall.ENOSPC}:                           true,
		fmt.Errorf("record: %w", &os.PathError{Op: "write", Err: syscall.EDQUOT}): true,
		&os.PathError{Op: "write", Err: syscall.EIO}:                              false,
		&os.PathError{Op: "sync", Err: syscall.ENOSPC}:                            false,
		syscall.ENOSPC: false, // from fdatasync
		syscall.EDQUOT: false,
	} {
		attempts := 0
		err := log.retryWhileFull(func() error {
			if attempts++; attempts < 4 {
				return failure
			}
			return nil
		})
		if retried := err == nil; retried != wantRetry {
			t.Errorf("%v: retried = %t, want %t", failure, retried, wantRetry)
		}
	}
}
