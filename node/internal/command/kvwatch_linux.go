package command

import (
	"os"

	"golang.org/x/sys/unix"
)

// hasUnreadOutput reports whether f is a pipe or socket whose reader is still there and has yet to take
// something that was written to it. f may be nil.
func hasUnreadOutput(f *os.File) (unread bool) {
	info, err := f.Stat()
	if err != nil {
		return false
	}

	var request uint
	switch info.Mode().Type() {
	case os.ModeNamedPipe:
		request = unix.TIOCINQ
	case os.ModeSocket: // Node.js and ksh connect their children with these
		request = unix.TIOCOUTQ
	default:
		return false
	}

	raw, err := f.SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) {
		// Without any events to wait for, poll only reports that the reader has left.
		if left, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd)}}, 0); left <= 0 {
			n, err := unix.IoctlGetUint32(int(fd), request)
			unread = err == nil && n > 0
		}
	})
	return unread
}

// newAnonymousFile returns an empty file that has no name. It is kept in memory, because values may be
// secret and the temporary directory may be read-only.
func newAnonymousFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("state", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	return os.NewFile(uintptr(fd), "state"), nil
}
