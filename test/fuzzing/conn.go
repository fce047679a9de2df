package fuzzing

import (
	"bytes"
	"net"
	"os"
	"sync"
	"testing"
	"time"
)

// patience is the time limit for a server to close a Conn. A correct server does not reach it, because it never has to
// wait for data.
const patience = 30 * time.Second

// Conn is a connection in memory. Its peer has sent all its data, and then stays silent: a read after the last byte
// returns a timeout at once, so that fuzz targets never wait for a server's timeout.
type Conn struct {
	sent  []byte
	ended chan struct{}

	mu   sync.Mutex
	rest []byte
	out  bytes.Buffer
}

// NewConn returns a connection from which the server reads in.
func NewConn(in []byte) *Conn {
	return &Conn{sent: in, rest: in, ended: make(chan struct{})}
}

// Answered waits until the server has closed the connection, and returns the data that it wrote. The test fails if the
// server does not close the connection.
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
		t.Fatalf("the server does not close the connection after %q and its response %q", c.sent, c.out.Bytes())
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
