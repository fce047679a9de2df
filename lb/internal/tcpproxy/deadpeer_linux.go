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
// It also has the link's Duplex look for a reset that nobody is reading. For example, a backend that has fully
// closed its connection looks like one that has half-closed it, until it answers a keepalive probe with a reset.
func (l *link) hasDeadPeer() bool {
	// An idle link has nothing to retransmit. One check is not enough to tell, because it may have come
	// just before a write.
	if l.quietChecks.Load() >= 2 && !l.released {
		return false
	}

	client, server := sock.TCPInfo(l.client), sock.TCPInfo(l.server)
	if l.committed.Load() && isDelivered(client) && isDelivered(server) {
		l.quietChecks.Add(1)
	} else {
		l.quietChecks.Store(0)
	}

	if l.committed.Load() {
		l.duplex.Check()
	}
	return isUnresponsive(client) || isUnresponsive(server)
}

func isDelivered(info *unix.TCPInfo) bool {
	return info != nil && info.Unacked == 0 && info.Notsent_bytes == 0
}

func isUnresponsive(info *unix.TCPInfo) bool {
	return info != nil && info.Retransmits >= maxRetransmits
}
