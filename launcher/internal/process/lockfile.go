package process

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// ErrLocked means that another process holds a lock.
var ErrLocked = errors.New("in use by another process")

// LockFile opens the file at path with these flags of os.OpenFile, and locks it without waiting.
// Closing the file releases the lock. If another process holds the lock, the error is ErrLocked.
func LockFile(path string, flags int) (*os.File, error) {
	f, err := os.OpenFile(path, flags|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err == nil {
		return f, nil
	}
	f.Close()
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, ErrLocked
	}
	return nil, fmt.Errorf("lock %s: %w", path, err)
}

// FileOwner returns the id of the user that owns a file.
func FileOwner(info os.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }
