package peer

import (
	"context"
	"net"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/network/dial"
)

// Network creates all the sockets used between nodes, so that the simulator can substitute an
// in-memory implementation. Addresses have the form host:port.
type Network interface {
	Listen(addr string) (net.Listener, error)
	// Dial connects to addr. If nothing is listening there, the error wraps syscall.ECONNREFUSED.
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// TCP is the Network used in production.
type TCP struct{}

// Listen implements Network.
func (TCP) Listen(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }

// Dial implements Network.
func (TCP) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := dial.Eager(ctx, addr)
	// Make writes block until nearly all of their data has been sent; see stall.go.
	connlimit.LimitUnsent(c)
	return c, err
}
