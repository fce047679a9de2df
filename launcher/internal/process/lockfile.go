package process

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/dengine/dengine/internal/files/filelock"
)

// LockFile opens the file at path with these flags of os.OpenFile, and locks it without waiting.
// filelock.Close releases the lock. If another process holds it, the error is filelock.ErrLocked.
func LockFile(path string, flags int) (*os.File, error) {
	f, err := os.OpenFile(path, flags|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	err = filelock.Try(f)
	if err == nil {
		return f, nil
	}
	f.Close()
	if errors.Is(err, filelock.ErrLocked) {
		return nil, err
	}
	return nil, fmt.Errorf("lock %s: %w", path, err)
}

// FileOwner returns the id of the user that owns a file.
func FileOwner(info os.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }
