// Package disk provides the node's file system helpers. It replaces and syncs files, measures free
// space, writes large files without delaying the log, and explains write failures to operators.
package disk

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"syscall"

	"github.com/dengine/dengine/internal/files/durable"
	"golang.org/x/sys/unix"
)

// MinFreeBytes is the free space, in bytes, below which a disk counts as full.
const MinFreeBytes = 256 << 10

// Size returns the size in bytes of the file system that holds dir, and how many bytes an
// unprivileged process may still write to it. known is false if the file system reports no size.
func Size(dir string) (size, free uint64, known bool) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil || st.Blocks == 0 {
		return 0, 0, false
	}
	return st.Blocks * uint64(st.Bsize), st.Bavail * uint64(st.Bsize), true
}

// Free returns the free space that Size reports, or the maximum if it is unknown.
func Free(dir string) uint64 {
	if _, free, known := Size(dir); known {
		return free
	}
	return math.MaxUint64
}

// minFreeInodes is the number of free inodes below which a file system counts as having none. A failed
// snapshot frees a few before its error is explained.
const minFreeInodes = 8

// lacksInodes reports whether the file system that holds dir can take no more files. Some file systems
// have no such limit.
func lacksInodes(dir string) bool {
	var st unix.Statfs_t
	return unix.Statfs(dir, &st) == nil && st.Files > 0 && st.Ffree < minFreeInodes
}

// CacheUnitBytes is the size of the largest units (folios) in which Linux caches a file. DropCache
// keeps a unit of which a part is outside the given range.
const CacheUnitBytes = 2 << 20

// DataEnd returns an offset after which f has only zeros, without reading f. It returns the maximum
// if the file system cannot tell. DataEnd changes the position of f.
func DataEnd(f *os.File) int64 {
	for end := int64(0); ; {
		data, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, syscall.ENXIO) {
			return end
		}
		if err != nil {
			return math.MaxInt64
		}
		end, err = f.Seek(data, unix.SEEK_HOLE)
		if err != nil || end <= data {
			return math.MaxInt64
		}
	}
}

// MiB formats n bytes in mebibytes, such as "1.5 MiB".
func MiB(n uint64) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

// Remedy returns what an operator can do about err, with which a write to file failed.
func Remedy(file string, err error) string {
	dir := filepath.Dir(file)
	_, free, known := Size(dir)
	switch {
	case errors.Is(err, syscall.EDQUOT):
		return "the disk quota for " + dir + " is exhausted: raise the quota or free up space"
	case errors.Is(err, syscall.ENOSPC) && lacksInodes(dir):
		return fmt.Sprintf(`the file system of %s has no free inodes (see "df -i"): delete other files from it`, dir)
	case known && free < MinFreeBytes, errors.Is(err, syscall.ENOSPC):
		return fmt.Sprintf("the disk is full (%s free for %s): free up space", MiB(free), dir)
	case errors.Is(err, syscall.EROFS):
		return "the file system is read-only: remount it read-write"
	case errors.Is(err, syscall.EACCES), errors.Is(err, syscall.EPERM):
		return "give the node's user write permission for " + dir
	}
	return "check the kernel log for disk errors, and replace the disk if it is failing"
}

// Replace is durable.WriteFile for a file that only its owner can read. Its error says what an
// operator can do.
func Replace(path string, b []byte) error {
	if err := durable.WriteFile(path, b, 0o600); err != nil {
		return fmt.Errorf("write %s: %w: %s", path, err, Remedy(path, err))
	}
	return nil
}
