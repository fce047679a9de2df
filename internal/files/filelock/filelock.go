// Package filelock provides exclusive file locks using flock(2). The operating system releases the
// locks when the process exits.
package filelock

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// ErrLocked is returned when another process holds the lock.
var ErrLocked = errors.New("in use by another process")

// Try locks f without blocking. It returns ErrLocked if the lock is held through another open file.
func Try(f *os.File) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrLocked
	}
	return err
}

// Wait locks f, blocking until the lock is available.
func Wait(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX) }

// Close unlocks and closes f.
//
// The explicit unlock is necessary because a child process holds a copy of every descriptor between
// fork and exec, and closing only releases the lock once all copies are closed.
func Close(f *os.File) error {
	_ = unix.Flock(int(f.Fd()), unix.LOCK_UN) // if this fails, rely on Close to release the lock
	return f.Close()
}
