package raftlog

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"github.com/dengine/dengine/node/internal/disk"
)

// openUncached opens the file at path so that reads return what the disk holds, and returns its size. The
// page cache may hold more, if the node was killed before an fsync or the fsync failed.
func openUncached(path string) (*os.File, int64, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, 0, err
	}

	if err := f.Sync(); err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	if err := disk.DropCache(f, 0, 0); err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	info, err := f.Stat()
	if err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	return f, info.Size(), nil
}

// readRing returns what the disk holds of the ring at path.
func readRing(path string) ([]byte, error) {
	f, size, err := openUncached(path)
	if err != nil {
		return nil, err
	}
	defer f.Close() // nothing was written

	if size < journalBytes {
		return nil, fmt.Errorf("the file has %d bytes instead of %d", size, journalBytes)
	}
	b := make([]byte, journalBytes)
	_, err = f.ReadAt(b, 0)
	return b, err
}

// A badBlock is a block that the disk cannot read.
type badBlock struct {
	offset int64
	err    error // nil if there is no such block
}

// readSegment returns what the disk holds of the segment at path, with zeros in place of any bad blocks,
// and the last of those. If wrap is non-nil, it reads through that.
func readSegment(path string, wrap func(*os.File) io.ReaderAt) (b []byte, last badBlock, err error) {
	f, size, err := openUncached(path)
	if err != nil {
		return nil, last, err
	}
	defer f.Close() // nothing was written

	var r io.ReaderAt = f
	if wrap != nil {
		r = wrap(f)
	}

	b = make([]byte, size)
	for at, step := int64(0), size; at < size; {
		n, err := r.ReadAt(b[at:min(at+step, size)], at)
		at += int64(n)
		switch {
		case errors.Is(err, io.EOF): // even its length was only in the cache
			return b[:at], last, nil
		case errors.Is(err, syscall.EIO) && step > blockBytes: // any block of a larger read may be the cause
			step = blockBytes
		case errors.Is(err, syscall.EIO):
			last = badBlock{at, err}
			next := min(roundUpToBlock(at+1), size)
			clear(b[at:next])
			at = next
		case err != nil:
			return nil, last, err
		}
	}
	return b, last, nil
}
