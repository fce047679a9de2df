package datadir

import (
	"errors"
	"fmt"
	"runtime/debug"
	"syscall"

	"github.com/dengine/dengine/node/internal/disk"
)

// ErrDamaged means that a file in the data directory does not contain what the node wrote. Errors
// that wrap it name the file and the way out.
var ErrDamaged = errors.New("a file of this node is damaged")

// Damaged returns an error that names the damaged file of a data directory, the cause and the way
// out. It returns cause itself if that wraps ErrDamaged already.
//
// The node neither repairs nor ignores damage. If it lost acknowledged writes or votes, the whole
// cluster could lose writes. A node that stays down only costs redundancy.
func Damaged(dir, file string, cause error) error {
	if errors.Is(cause, ErrDamaged) {
		return cause
	}
	return fmt.Errorf("%w: %s: %w: the node stops, because it could lose acknowledged writes; "+
		"check the disk, move the data directory %s away, and start the node with an empty one: the other members send it the data",
		ErrDamaged, file, cause, dir)
}

// Unreadable returns an error for a file that could not be opened or read. If the operating system
// refused access, the error says how to fix that; otherwise it is that of Damaged.
func Unreadable(dir, file string, err error) error {
	var errno syscall.Errno
	isRefused := errors.As(err, &errno) && errno != syscall.ENOENT && errno != syscall.EIO
	if isRefused && !errors.Is(err, ErrDamaged) {
		return fmt.Errorf("open %s: %w: %s", file, err, disk.Remedy(file, err))
	}
	return Damaged(dir, file, err)
}

// RecoverPanic runs f, and returns an error if f panics or causes a memory fault. It is for
// libraries that do not check damaged files. It covers only the calling goroutine.
func RecoverPanic(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("the file cannot be read: %v", r)
		}
	}()
	return f()
}
