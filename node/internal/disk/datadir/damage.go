package datadir

import (
	"errors"
	"fmt"
	"runtime/debug"
	"syscall"

	"github.com/dengine/dengine/node/internal/disk"
)

// ErrDamaged means that a file in the data directory does not contain what the node wrote. Errors
// that wrap it identify the file and the fix.
var ErrDamaged = errors.New("a data file is damaged")

// AdviceAfterLoss tells an operator what to do with a data directory that a node cannot use. It holds for
// every size of cluster, because a node with a damaged directory may not know its members.
const AdviceAfterLoss = "If the other members have a leader, move the directory aside and start the node with an empty one; the leader will send it the data. " +
	"In a single-node cluster, or without a majority, an empty node cannot fetch the data, so " +
	`run "dengine-node recover" on the member with the newest data. If that fails, run "dengine-node restore" with a backup and a different directory`

// Damaged returns an error that names the damaged file of a data directory, the cause and the fix. It
// returns cause itself if that wraps ErrDamaged already.
//
// The node does not ignore damage to data of which it has no second copy. If it lost acknowledged writes
// or votes, the whole cluster could lose writes. A node that stays down only costs redundancy.
func Damaged(dir, file string, cause error) error {
	if errors.Is(cause, ErrDamaged) {
		return cause
	}
	return fmt.Errorf("%w: %s: %w; stopping to avoid losing acknowledged writes. "+
		"Check the disk, and do not delete the data directory %s. %s",
		ErrDamaged, file, cause, dir, AdviceAfterLoss)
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
			err = fmt.Errorf("cannot read the file: %v", r)
		}
	}()
	return f()
}
