// Package filelock takes exclusive locks on open files with flock(2). The operating system releases
// them when the process exits.
package filelock

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// ErrLocked means that another process holds a lock.
var ErrLocked = errors.New("in use by another process")

// Try locks f without waiting. If another open file holds the lock, the error is ErrLocked.
func Try(f *os.File) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrLocked
	}
	return err
}

// Wait locks f as soon as no other open file holds the lock.
func Wait(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX) }

// Close releases the lock of f, and closes f.
//
// Closing alone is not enough. Between its fork and its exec, a child of this process has a copy of
// each descriptor, and the lock lasts until all copies are closed.
func Close(f *os.File) error {
	_ = unix.Flock(int(f.Fd()), unix.LOCK_UN) // after an error, closing releases the lock
	return f.Close()
}
