package stream

import (
	"net"

	"golang.org/x/sys/unix"
)

// deadRetransmits is how often data are sent again without an acknowledgement until the host counts
// as dead: about 10 s.
const deadRetransmits = 5

// isDead reports whether the host at one end acknowledges no data. TCP_USER_TIMEOUT would also end
// the connection to a host that is alive, but whose program reads nothing for a while, for example
// during a large import.
//
// A backend that has closed its whole connection looks like one that has closed its sending half,
// until it resets the connection in response to a keepalive probe.
func (l *link) isDead() bool {
	server := tcpInfo(l.server)
	isReset := l.isReleased && server.State == unix.BPF_TCP_CLOSE
	return isReset || max(tcpInfo(l.client).Retransmits, server.Retransmits) >= deadRetransmits
}

// tcpInfo returns the kernel's state of a connection; the zero value if it is closed.
func tcpInfo(c *net.TCPConn) *unix.TCPInfo {
	info := new(unix.TCPInfo)
	raw, _ := c.SyscallConn() // fails only for a nil connection
	_ = raw.Control(func(fd uintptr) {
		info, _ = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) // descriptors are small
	})
	return info
}
