package storage

import (
	"errors"
	"os"
	"sync"
	"syscall"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// spareFile is the spare's file name within the data directory.
const spareFile = "log.spare"

// A spare is disk space that is set aside while there is plenty. Only a snapshot can free the log, and
// it needs space first, so a node could not otherwise recover from another program filling the disk.
//
// The space lies beyond the end of an empty file, which therefore costs nothing to copy, and can be
// deleted at any time. If the file is not empty, it isn't ours.
type spare struct {
	path string

	mu     sync.Mutex // held while the file is open
	failed bool       // set once growing has failed, as with a quota or without support from the file system
	closed bool
}

func spareIn(dir *datadir.Dir) *spare { return &spare{path: dir.File(spareFile)} }

// size returns the number of bytes that are set aside. ok is false if the file isn't ours.
func (s *spare) size() (bytes uint64, ok bool) {
	info, err := os.Lstat(s.path)
	if err != nil || !info.Mode().IsRegular() || info.Size() > 0 {
		return 0, errors.Is(err, os.ErrNotExist)
	}
	return uint64(info.Sys().(*syscall.Stat_t).Blocks) * 512, true
}

// grow sets aside the given number of bytes in total, if it can.
func (s *spare) grow(bytes uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if size, ok := s.size(); !ok || bytes < size+disk.MinFreeBytes || s.failed || s.closed {
		return
	}

	f, err := os.OpenFile(s.path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return
	}
	defer f.Close() // nothing was written

	if disk.Allocate(f, int64(bytes)) != nil {
		s.failed = true
		_ = f.Truncate(0) // release tries again
	}
}

// release returns the space to the file system, and reports whether it has freed any.
func (s *spare) release() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	before, _ := s.size()
	if before < disk.MinFreeBytes || s.closed {
		return false
	}

	f, err := os.OpenFile(s.path, os.O_WRONLY|os.O_TRUNC, 0)
	if err != nil {
		return false
	}
	defer f.Close() // nothing was written
	_ = f.Sync()    // some file systems only free the space after a sync

	after, _ := s.size()
	return after < before
}

// close waits for any use of the file, and prevents more. A shutdown abandons the goroutine that adjusts the
// spare, which would otherwise keep the disk busy after the node has let go of its directory.
func (s *spare) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
}
