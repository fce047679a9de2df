// Package durable writes files and makes directories so that they survive a power failure. All
// programs use it for every file that must last; a test in test/rules enforces that.
//
// It relies only on what POSIX guarantees: a rename is atomic, the contents of a file are on disk
// after an fsync of the file, and its name is on disk after an fsync of its directory.
package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/dengine/dengine/internal/files/filelock"
	"golang.org/x/sys/unix"
)

// PartialSuffix is appended to the name of a file while the file is being written.
const PartialSuffix = ".part"

// WriteFile creates or replaces the file at path, and returns once data and the name are on disk.
// See Write.
func WriteFile(path string, data []byte, perm fs.FileMode) error {
	return Write(path, perm, func(f *os.File) error {
		_, err := f.Write(data)
		return err
	})
}

// Write creates or replaces the file at path with what fill writes, and returns once the contents
// and the name are on disk. The file has the mode perm, without the bits of the umask.
//
// At any moment, and after an error or a power failure, path is the old file or the complete new
// one. A crash can leave the file path+".part", which the next call removes. While a call runs,
// other calls with the same path fail, if the file system has locks.
func Write(path string, perm fs.FileMode, fill func(*os.File) error) error {
	partial := path + PartialSuffix
	if err := removeLeft(partial); err != nil {
		return err
	}
	f, err := os.OpenFile(partial, os.O_CREATE|os.O_EXCL|os.O_WRONLY, perm)
	if err != nil {
		return err
	}
	defer filelock.Close(f) // Sync reports the errors of writes
	if err := claim(f); err != nil {
		return err
	}
	err = fill(f)
	if err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = Rename(partial, path)
	}
	if err != nil {
		_ = os.Remove(partial) // it may occupy the last free space of the disk
	}
	return err
}

// removeLeft removes the partial file that a crash has left. It could have a wider mode, or be a link.
// removeLeft returns an error only if another call still writes the file.
func removeLeft(partial string) error {
	f, err := os.OpenFile(partial, os.O_WRONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		defer filelock.Close(f) // nothing is written to f
		if err := claim(f); err != nil {
			return err
		}
	}
	_ = os.Remove(partial) // if the file stays, creating it fails
	return nil
}

// claim locks a partial file until filelock.Close. Only the holder of the lock may rename or remove the
// file. Otherwise, one call could give the final name to the incomplete file of another.
func claim(f *os.File) error {
	isLocked := errors.Is(filelock.Try(f), filelock.ErrLocked)
	opened, err := f.Stat()
	if err != nil {
		return err
	}
	named, _ := os.Lstat(f.Name()) // after an error, the files count as different
	if isLocked || !os.SameFile(opened, named) {
		return fmt.Errorf("another process is writing %s; wait for it to finish", f.Name())
	}
	return nil
}

// Rename renames a file or directory, and returns once the change is on disk. It does not sync the
// contents: the caller must have done so.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	// The new name comes first, so that the file has a name at any moment.
	if err := SyncDir(parent(to)); err != nil {
		return err
	}
	if parent(from) == parent(to) {
		return nil
	}
	return SyncDir(parent(from))
}

// parent returns the directory that has the name path. Unlike filepath.Dir, it leaves ".." to the
// kernel, which resolves it differently after a symbolic link.
func parent(path string) string {
	dir, _ := filepath.Split(path)
	return dir + "."
}

// MkdirAll makes a directory and its parents, as os.MkdirAll does, and returns once their names are
// on disk. It also syncs the names that exist already, because a process that was killed may have
// made them.
func MkdirAll(path string, perm fs.FileMode) error {
	if err := os.MkdirAll(path, perm); err != nil {
		return err
	}
	var dir unix.Stat_t
	if err := unix.Stat(path, &dir); err != nil {
		return &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	for {
		path += "/.."
		var above unix.Stat_t
		if unix.Access(path, unix.W_OK) != nil || unix.Stat(path, &above) != nil {
			return nil // this user cannot have made a directory there
		}
		isRoot := above.Dev != dir.Dev || above.Ino == dir.Ino // dir is the root of its file system
		if isRoot {
			return nil
		}
		if err := SyncDir(path); err != nil {
			return err
		}
		dir = above
	}
}

// SyncDir returns once all names that were created, renamed or removed in a directory are on disk.
func SyncDir(path string) error {
	d, err := os.Open(path)
	if errors.Is(err, fs.ErrPermission) {
		// A directory for backups may allow writing but not reading. Only sync(2) covers it.
		syscall.Sync()
		return nil
	}
	if err != nil {
		return err
	}
	defer d.Close()
	err = d.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil // some network file systems have no fsync for directories
	}
	return err
}
