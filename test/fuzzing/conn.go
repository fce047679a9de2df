package fuzzing

import (
	"bytes"
	"net"
	"os"
	"sync"
	"testing"
	"time"
)

// closeTimeout is how long a server has to close a Conn. A correct server never hits it, because
// reads never block.
const patience = 30 * time.Second

// A Conn is an in-memory connection whose peer has sent all of its data and gone idle. Reading past
// the end of the data times out immediately, so fuzz targets never have to wait for a real timeout.
type Conn struct {
	sent  []byte
	ended chan struct{}

	mu   sync.Mutex
	rest []byte
	out  bytes.Buffer
}

// NewConn returns a Conn that delivers the given input to the server.
func NewConn(in []byte) *Conn {
	return &Conn{sent: in, rest: in, ended: make(chan struct{})}
}

// Output waits for the server to close the connection and returns everything that it wrote. It
// fails the test if the connection stays open.
func (c *Conn) Answered(t testing.TB) []byte {
	t.Helper()
	limit := time.NewTimer(patience)
	defer limit.Stop()
	select {
	case <-c.ended:
	case <-limit.C:
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed() {
		t.Fatalf("server did not close the connection; input %q, output %q", c.sent, c.out.Bytes())
	}
	return c.out.Bytes()
}

func (c *Conn) closed() bool {
	select {
	case <-c.ended:
		return true
	default:
		return false
	}
}

// Read implements net.Conn.
func (c *Conn) Read(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed():
		return 0, net.ErrClosed
	case len(c.rest) == 0:
		return 0, os.ErrDeadlineExceeded
	}

	n := copy(p, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}

// Write implements net.Conn.
func (c *Conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed() {
		return 0, net.ErrClosed
	}
	return c.out.Write(p)
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed() {
		close(c.ended)
	}
	return nil
}

// LocalAddr implements net.Conn.
func (*Conn) LocalAddr() net.Addr { return loopback(1) }

// RemoteAddr implements net.Conn.
func (*Conn) RemoteAddr() net.Addr { return loopback(2) }

func loopback(port int) net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port} }

// SetDeadline implements net.Conn. It has no effect.
func (*Conn) SetDeadline(time.Time) error { return nil }

// SetReadDeadline implements net.Conn. It has no effect.
func (*Conn) SetReadDeadline(time.Time) error { return nil }

// SetWriteDeadline implements net.Conn. It has no effect.
func (*Conn) SetWriteDeadline(time.Time) error { return nil }
