package netfault

import (
	"errors"
	"net"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
)

// How many bytes a connection carries in half a round trip. With a 40 ms round trip, a client gets
// 13 Mbit/s. Nodes get 100 Mbit/s, because all writes share their connections.
const (
	clientWindow = 32 << 10
	nodeWindow   = 256 << 10
)

// SetRoundTrip makes all connections behave like those between distant hosts: data is delayed, and a
// large response leaves the node's send buffer only as fast as the link carries it. This is not a
// fault, so Heal does not undo it. It must be called before Add.
func (n *Network) SetRoundTrip(roundTrip time.Duration) {
	n.latency = roundTrip / 2
	n.Dial = func(caller, target string) (net.Conn, int, error) {
		if caller != relay.Clients {
			c, err := net.Dial("tcp", target)
			return c, nodeWindow, err
		}

		dialer := net.Dialer{Control: shrinkBuffers}
		c, err := dialer.Dial("tcp", target)
		return c, clientWindow, err
	}
}

// shrinkBuffers limits the relay's receive buffer. It also limits the segment size, because TCP
// stalls if a buffer cannot hold several segments, and those on loopback are 64 KiB.
func shrinkBuffers(_, _ string, raw syscall.RawConn) error {
	const ethernetSegment = 1460
	var optionErr error
	err := raw.Control(func(fd uintptr) {
		optionErr = errors.Join(
			syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, clientWindow),
			syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, ethernetSegment),
		)
	})
	return errors.Join(err, optionErr)
}
