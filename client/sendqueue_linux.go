package client

import (
	"net"
	"syscall"
	"unsafe"
)

// unacknowledged returns how many of the bytes written to c the peer has not acknowledged yet, or 0 if
// that is unknown.
func unacknowledged(c net.Conn) int {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}
	var n int32 // stays 0 after an error
	_ = raw.Control(func(fd uintptr) {
		_, _, _ = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&n)))
	})
	return int(n)
}
