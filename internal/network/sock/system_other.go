//go:build !linux

package sock

import (
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// call receives or sends data. Only Linux guarantees that programs can make system calls without
// the C library. The flags have no effect, because all sockets are non-blocking, and Go ignores
// SIGPIPE for them.
func call(trap, fd uintptr, p []byte, _ uintptr) (uintptr, syscall.Errno) {
	do := syscall.Read
	if trap == unix.SYS_SENDTO {
		do = syscall.Write
	}
	n, err := do(int(fd), p)
	errno, _ := err.(syscall.Errno) // 0 if err is nil
	return uintptr(max(n, 0)), errno
}

// Silence reports that it does not know when the last data of a connection arrived. Only Linux tells.
func Silence(net.Conn) (silence time.Duration, isKnown bool) { return 0, false }

// isEstablished returns false, because only Linux reports the state of a connection.
func isEstablished(net.Conn) bool { return false }
