package tcpproxy

import (
	"net"

	"golang.org/x/sys/unix"
)

// maxRetransmits is the number of unacknowledged retransmissions after which a host is considered
// dead. They take about 10 s.
const maxRetransmits = 5

// hasDeadPeer reports whether either host has stopped acknowledging data. We don't use
// TCP_USER_TIMEOUT because it would also disconnect a live host whose application stops reading for
// a while, for example during a large import.
//
// A backend that has fully closed its connection is indistinguishable from one that has half-closed
// it, until it answers a keepalive probe with a reset.
func (l *link) hasDeadPeer() bool {
	server := tcpInfo(l.server)
	reset := l.released && server.State == unix.BPF_TCP_CLOSE
	return reset || max(tcpInfo(l.client).Retransmits, server.Retransmits) >= maxRetransmits
}

// tcpInfo returns the kernel's TCP_INFO for c, or the zero value if c is closed.
func tcpInfo(c *net.TCPConn) *unix.TCPInfo {
	info := new(unix.TCPInfo)
	raw, _ := c.SyscallConn() // fails only for a nil connection
	_ = raw.Control(func(fd uintptr) {
		info, _ = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) // file descriptors fit in an int
	})
	return info
}
