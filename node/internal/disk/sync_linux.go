package disk

import (
	"os"

	"golang.org/x/sys/unix"
)

// SyncData blocks until the data of f is on disk. It does not wait for metadata that reading f does
// not need, such as the modification time: overwriting a file in place costs a single disk write.
func SyncData(f *os.File) error {
	for {
		if err := unix.Fdatasync(int(f.Fd())); err != unix.EINTR {
			return err
		}
	}
}

// WriteOut blocks until the data of f has been sent to the disk, which may still hold it in its
// own cache. Unlike fsync, WriteOut does not commit the file system's journal, which would delay the
// fsync of the log.
func WriteOut(f *os.File) error {
	for {
		err := unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
		switch err {
		case unix.EINTR: // try again
		case unix.ENOSYS, unix.EINVAL, unix.ESPIPE: // not supported by this file system
			return SyncData(f)
		default:
			return err
		}
	}
}

// PunchHole returns length bytes of f, starting at offset, to the file system. The file keeps its
// size, and reads as zeros there.
func PunchHole(f *os.File, offset, length int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
}

// DropCache removes length bytes of f, starting at offset, from the page cache. A length of 0 means
// up to the end of the file. f must be synced. After a failed fsync, Linux keeps the pages in its
// cache and counts them as written, so only a read after DropCache shows what the disk has.
func DropCache(f *os.File, offset, length int64) error {
	return os.NewSyscallError("fadvise", unix.Fadvise(int(f.Fd()), offset, length, unix.FADV_DONTNEED))
}

// IsUnshared reports whether the file f has only one name, and is open nowhere else in any process.
// It returns false if the file system cannot tell. f must be open for writing.
func IsUnshared(f *os.File) bool {
	var info unix.Stat_t
	if unix.Fstat(int(f.Fd()), &info) != nil || info.Nlink > 1 {
		return false
	}
	// Linux grants a write lease only if the file is open nowhere else: see "Leases" in fcntl(2).
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return false
	}
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	return err == nil
}
