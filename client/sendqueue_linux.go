package client

import (
	"net"
	"syscall"
	"unsafe"
)

// unackedBytes returns the number of bytes written to c that the peer has not yet acknowledged, or
// 0 if it cannot be determined.
func unackedBytes(c net.Conn) int {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}

	var n int32 // remains 0 on error
	_ = raw.Control(func(fd uintptr) {
		_, _, _ = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&n)))
	})
	return int(n)
}
