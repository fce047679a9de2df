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
const closeTimeout = 30 * time.Second

// A Conn is an in-memory connection whose peer has sent all of its data and gone idle. Reading past
// the end of the data times out immediately, so fuzz targets never have to wait for a real timeout.
type Conn struct {
	input []byte
	done  chan struct{}

	mu     sync.Mutex
	unread []byte
	out    bytes.Buffer
}

// NewConn returns a Conn that delivers the given input to the server.
func NewConn(in []byte) *Conn {
	return &Conn{input: in, unread: in, done: make(chan struct{})}
}

// Output waits for the server to close the connection and returns everything that it wrote. It
// fails the test if the connection stays open.
func (c *Conn) Output(t testing.TB) []byte {
	t.Helper()
	timer := time.NewTimer(closeTimeout)
	defer timer.Stop()
	select {
	case <-c.done:
	case <-timer.C:
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed() {
		t.Fatalf("server did not close the connection; input %q, output %q", c.input, c.out.Bytes())
	}
	return c.out.Bytes()
}

func (c *Conn) closed() bool {
	select {
	case <-c.done:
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
	case len(c.unread) == 0:
		return 0, os.ErrDeadlineExceeded
	}

	n := copy(p, c.unread)
	c.unread = c.unread[n:]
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
		close(c.done)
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
