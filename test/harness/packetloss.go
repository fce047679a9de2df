package harness

import (
	"errors"
	"net"
)

// DropPackets makes a TCP connection silently drop all incoming packets, as if a firewall had
// forgotten it. It does not need root, and is safe to call from any goroutine. See RequirePacketLoss.
func DropPackets(t T, conn net.Conn) {
	t.Helper()
	raw, _ := conn.(*net.TCPConn).SyscallConn() // fails only for a nil connection

	var dropErr error
	err := raw.Control(func(fd uintptr) { dropErr = dropPackets(int(fd)) })
	if err := errors.Join(err, dropErr); err != nil {
		t.Errorf("drop packets: %v", err)
	}
}
