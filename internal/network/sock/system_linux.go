package sock

import (
	"net"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// call receives or sends data without informing Go's scheduler.
func call(trap, fd uintptr, p []byte, flags uintptr) (n uintptr, errno syscall.Errno) {
	n, _, errno = unix.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), flags, 0, 0)
	return n, errno
}

// Silence returns how long ago the kernel received the last data of a TCP connection, whether they
// were read or not. The resolution is a few milliseconds. isKnown is false for any other connection,
// and for a closed one.
func Silence(c net.Conn) (silence time.Duration, isKnown bool) {
	tcp, isTCP := c.(*net.TCPConn)
	if !isTCP {
		return 0, false
	}
	raw, _ := tcp.SyscallConn() // fails only for a nil connection
	_ = raw.Control(func(fd uintptr) {
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil {
			silence = time.Duration(info.Last_data_recv) * time.Millisecond
			isKnown = true
		}
	})
	return silence, isKnown
}
