package connlimit

import (
	"net"

	"golang.org/x/sys/unix"
)

// maxUnsent is how many bytes the kernel keeps for a client that is not ready to receive them.
//
// Without this limit, a client that reads nothing holds up to 4 MiB (net.ipv4.tcp_wmem). Some
// hundred such connections use up the TCP memory of the whole host (net.ipv4.tcp_mem), and the
// kernel then drops the packets of all others. Unlike a smaller send buffer, the limit does not count
// the bytes in flight, so it does not slow down a distant client. See tcp_notsent_lowat in Linux's
// Documentation/networking/ip-sysctl.rst.
const maxUnsent = 256 << 10

// LimitUnsent applies maxUnsent to c, if that is a TCP connection.
func LimitUnsent(c net.Conn) {
	tcp, isTCP := c.(*net.TCPConn)
	if !isTCP {
		return
	}
	raw, _ := tcp.SyscallConn() // fails only for a nil connection
	// The connection also works on a system that refuses the option.
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent)
	})
}
