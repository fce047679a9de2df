package disk

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// SyncData flushes f's data to disk. It skips metadata that is not needed to read the data back,
// such as the modification time, so an in-place overwrite costs only one disk write.
//
// It uses package syscall, as bbolt and os.File do, because that is where bench/slow-fsync.sh adds
// its delay.
func SyncData(f *os.File) error {
	for {
		if err := syscall.Fdatasync(int(f.Fd())); err != syscall.EINTR {
			return err
		}
	}
}

// WriteAllAt writes pieces to f one after another, starting at offset, without joining them in memory.
// It may modify the slice, but not the pieces' contents.
func WriteAllAt(f *os.File, pieces [][]byte, offset int64) error {
	const maxPieces = 1024 // IOV_MAX
	for len(pieces) > 0 {
		n, err := unix.Pwritev(int(f.Fd()), pieces[:min(len(pieces), maxPieces)], offset)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return &os.PathError{Op: "write", Path: f.Name(), Err: err}
		}

		offset += int64(n)
		for len(pieces) > 0 && n >= len(pieces[0]) {
			n -= len(pieces[0])
			pieces = pieces[1:]
		}
		if n > 0 {
			pieces[0] = pieces[0][n:]
		}
	}
	return nil
}

// WriteOut blocks until f's data has been sent to the disk, although it may still be in the disk's
// write cache. Unlike fsync, it does not force a journal commit, which would delay the log's
// fsyncs.
func WriteOut(f *os.File) error {
	for {
		err := unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
		switch err {
		case unix.EINTR: // retry
		case unix.ENOSYS, unix.EINVAL, unix.ESPIPE: // not supported by this file system
			return SyncData(f)
		default:
			return err
		}
	}
}

// PunchHole deallocates length bytes of f starting at offset. The file size does not change, and
// the range reads as zeros afterwards.
func PunchHole(f *os.File, offset, length int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
}

// Allocate gives f disk space for its first length bytes, without changing its size.
func Allocate(f *os.File, length int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, length)
}

// DropCache evicts length bytes of f starting at offset from the page cache. If length is zero, the
// range extends to the end of the file. f must already be synced.
//
// After a failed fsync, Linux marks the pages clean but keeps them cached, so they have to be
// evicted to find out what is really on disk.
func DropCache(f *os.File, offset, length int64) error {
	return os.NewSyscallError("fadvise", unix.Fadvise(int(f.Fd()), offset, length, unix.FADV_DONTNEED))
}

// IsUnshared reports whether f has no other hard links and is not open anywhere else, in this
// process or another. It returns false if that cannot be determined. f must be open for writing.
func IsUnshared(f *os.File) bool {
	var info unix.Stat_t
	if unix.Fstat(int(f.Fd()), &info) != nil || info.Nlink > 1 {
		return false
	}

	// Linux only grants a write lease if nobody else has the file open; see "Leases" in fcntl(2).
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return false
	}
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	return err == nil
}
