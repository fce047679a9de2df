package tcpproxy

import (
	"github.com/dengine/dengine/internal/network/sock"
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
	if client := sock.TCPInfo(l.client); client != nil && client.Retransmits >= maxRetransmits {
		return true
	}

	server := sock.TCPInfo(l.server)
	if server == nil {
		return false
	}
	reset := l.released && server.State == unix.BPF_TCP_CLOSE
	return reset || server.Retransmits >= maxRetransmits
}
