package raftlog

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// retryWhileFull calls write for as long as it fails because the disk or a quota is full. The log's user
// leaves room for the writes that are under way, but another program can take it.
//
// write may include fsyncs, whose errors are final: the kernel may have discarded the data, and would
// report success the next time. A write that is refused for lack of space loses nothing. bbolt rolls its
// transaction back, and has only touched pages that were free.
func (l *Log) retryWhileFull(write func() error) error {
	for attempt := 0; ; attempt++ {
		start := clock.Now()
		err := write()
		if !isRefusedForSpace(err) || l.onFull == nil || !l.onFull(err) {
			return err
		}

		if attempt == 0 {
			l.waiting.Add(1)
			defer l.waiting.Add(-1)
		}
		// A rollback scans all of raft-boltdb's file, so don't spend all our time on it.
		if !clock.Sleep(l.waitCtx, min(max(retryDelay, 4*time.Since(start)), time.Second)) {
			return fmt.Errorf("%w: %w", ErrClosed, err)
		}
	}
}

// isRefusedForSpace reports whether err comes from a write, rather than an fsync, that found no space.
func isRefusedForSpace(err error) bool {
	return failedOp(err) == "write" && isAnyOf(err, syscall.ENOSPC, syscall.EDQUOT)
}

// failedOp returns the file operation that err comes from, or "" if it does not say.
func failedOp(err error) string {
	if pathErr, ok := errors.AsType[*os.PathError](err); ok {
		return pathErr.Op
	}
	return ""
}

// IsWaitingForSpace reports whether a write is being retried because the disk is full.
func (l *Log) IsWaitingForSpace() bool { return l.waiting.Load() > 0 }

// StopWaitingForSpace makes every write that finds the disk full, now or later, fail with ErrClosed.
func (l *Log) StopWaitingForSpace() { l.cancelWaits() }

// Set implements raft.StableStore. On a copy-on-write file system, even an overwrite needs space.
func (l *Log) Set(key, value []byte) error {
	return l.retryWhileFull(func() error { return l.voteFile.Set(key, value) })
}

// SetUint64 implements raft.StableStore.
func (l *Log) SetUint64(key []byte, value uint64) error {
	return l.retryWhileFull(func() error { return l.voteFile.SetUint64(key, value) })
}
