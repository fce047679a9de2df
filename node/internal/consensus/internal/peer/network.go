package peer

import (
	"context"
	"net"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/network/dial"
)

// Network opens all sockets between nodes. Addresses are host:port. The simulator has a Network in
// memory.
type Network interface {
	Listen(addr string) (net.Listener, error)
	// Dial returns an error that wraps syscall.ECONNREFUSED if no process listens at addr.
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// TCP is the real Network.
type TCP struct{}

// Listen implements Network.
func (TCP) Listen(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }

// Dial implements Network.
func (TCP) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := dial.Eager(ctx, addr)
	connlimit.LimitUnsent(c) // so that a write ends shortly before its last byte is sent: see stall.go
	return c, err
}
