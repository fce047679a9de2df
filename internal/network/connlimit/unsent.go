package connlimit

import (
	"net"

	"golang.org/x/sys/unix"
)

// maxUnsent limits how much unsent data the kernel buffers for each connection.
//
// By default, a client that never reads can tie up 4 MiB (net.ipv4.tcp_wmem). A few hundred such
// connections exhaust the host's TCP memory (net.ipv4.tcp_mem), at which point the kernel drops
// packets for everyone. Unlike a smaller send buffer, this limit excludes bytes in flight, so it
// does not slow down high-latency clients. See tcp_notsent_lowat in Linux's
// Documentation/networking/ip-sysctl.rst.
const maxUnsent = 256 << 10

// LimitUnsent applies the maxUnsent limit to c. It does nothing unless c is a TCP connection.
func LimitUnsent(c net.Conn) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return
	}

	raw, _ := tcp.SyscallConn() // fails only for a nil connection
	// This is best effort, since the connection still works without the option.
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent)
	})
}
