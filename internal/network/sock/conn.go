// Package sock reduces the per-request cost of TCP connections. Its system calls never block a
// thread, and setting a deadline is almost free.
//
// Reads and writes use raw system calls because the balancer needs 9 to 14% more CPU per request
// without them, and serves 7 to 13% fewer reads. This was measured on two cores, with 64 clients
// and three nodes. To repeat the measurement, make [New] read and write through the plain net.Conn
// and run "make compare BASE=HEAD".
package sock

import (
	"io"
	"net"
	"time"
)

// Conn is a net.Conn with cheap deadlines. It supports one reader and one writer at a time. Only
// the reader may set the read deadline, and only the writer the write deadline.
type Conn struct {
	net.Conn
	socket                      *socket       // nil if Conn is not a TCP connection
	io                          io.ReadWriter // socket if available, otherwise Conn
	readDeadline, writeDeadline lazyDeadline
	unread                      []byte // see Unread
	polling                     bool   // see Poll
	received                    bool   // whether any data was read during the current Poll
}

// New wraps a TCP or Unix connection. The cheaper system calls are only used for TCP. TLS must be
// layered on top of the returned Conn, because a TLS write cannot be retried after a timeout.
func New(c net.Conn) *Conn {
	out := &Conn{Conn: c, io: c, socket: newSocket(c)}
	out.readDeadline.set = c.SetReadDeadline
	out.writeDeadline.set = c.SetWriteDeadline
	if out.socket != nil {
		out.io = out.socket
	}
	return out
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	if len(c.unread) > 0 {
		n := copy(b, c.unread)
		c.unread = c.unread[n:]
		if len(c.unread) == 0 {
			c.unread = nil // release the backing array
		}
		return n, nil
	}

	if c.polling {
		n, err := c.socket.readNow(b)
		c.received = c.received || n > 0
		return n, err
	}

	for {
		n, err := c.io.Read(b)
		if err == nil || n > 0 || !c.readDeadline.rearm(err) {
			return n, err
		}
	}
}

// Unread pushes data back so that Read returns it first. The slice is retained.
func (c *Conn) Unread(data []byte) { c.unread = data }

// Poll calls read with the connection in non-blocking mode, in which Read returns syscall.EAGAIN if
// no data is available. It reports whether any data was received. Both crypto/tls and bufio survive
// this error, so read may go through them. c must be a TCP connection.
func (c *Conn) Poll(read func()) (received bool) {
	c.polling = true
	c.received = false
	read()
	c.polling = false
	return c.received
}

// AbortReads makes pending and future reads time out. It is safe to call from any goroutine.
func (c *Conn) AbortReads() { c.readDeadline.abort() }

// AbortWrites makes pending and future writes time out. It is safe to call from any goroutine.
func (c *Conn) AbortWrites() { c.writeDeadline.abort() }

// Write implements net.Conn.
func (c *Conn) Write(b []byte) (int, error) {
	total := 0
	for {
		n, err := c.io.Write(b[total:])
		total += n
		if err == nil || !c.writeDeadline.rearm(err) {
			return total, err
		}
	}
}

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.readDeadline.request(t) }

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error { return c.writeDeadline.request(t) }

// SetDeadline implements net.Conn.
func (c *Conn) SetDeadline(t time.Time) error {
	if err := c.readDeadline.request(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

// ClearDeadlines removes both deadlines immediately. After that, deadlines can be set directly on
// c.Conn.
func (c *Conn) ClearDeadlines() {
	c.readDeadline.clear()
	c.writeDeadline.clear()
}

// halfCloser is implemented by TCP and Unix connections.
type halfCloser interface {
	CloseRead() error
	CloseWrite() error
}

// CloseRead makes Read return io.EOF instead of waiting for data. It is safe to call from any
// goroutine.
func (c *Conn) CloseRead() error { return c.Conn.(halfCloser).CloseRead() }

// CloseWrite shuts down the write side of the connection.
func (c *Conn) CloseWrite() error { return c.Conn.(halfCloser).CloseWrite() }

// CloseAndFreePort closes a TCP connection without leaving its port in TIME_WAIT for a minute. It sends an
// RST right after the FIN, so the peer still reads io.EOF. If any data has yet to be delivered, it closes
// the connection as usual. goodbye, if not nil, is called first to send a last message that may get lost.
func (c *Conn) CloseAndFreePort(goodbye func() error) {
	if !isDelivered(c.Conn) {
		_ = c.Close()
		return
	}

	if goodbye != nil {
		_ = goodbye() // the connection may already be closed
	}
	_ = c.CloseWrite()
	c.Reset()
}

// Reset closes a TCP connection with an RST, so that the peer sees an error instead of io.EOF.
func (c *Conn) Reset() {
	setLinger(c.Conn, 0)
	_ = c.Close()
}
