package sock

import "golang.org/x/sys/unix"

// openPipe returns nil if the process has run out of file descriptors.
func openPipe() *pipe {
	var fds [2]int
	if unix.Pipe2(fds[:], unix.O_NONBLOCK|unix.O_CLOEXEC) != nil {
		return nil
	}
	_, _ = unix.FcntlInt(uintptr(fds[0]), unix.F_SETPIPE_SZ, pipeSize) // a smaller pipe works too
	return &pipe{r: fds[0], w: fds[1]}
}

// splice moves up to size bytes without blocking. Like rawIO, it does not notify the Go scheduler.
func splice(dst, src, size int) (int, error) {
	for {
		n, _, errno := unix.RawSyscall6(unix.SYS_SPLICE, uintptr(src), 0, uintptr(dst), 0, uintptr(size), unix.SPLICE_F_NONBLOCK)
		switch errno {
		case 0:
			return int(n), nil
		case unix.EINTR: // try again
		default:
			return 0, errno
		}
	}
}
