// Package sock reduces the per-request cost of TCP connections. Its system calls never block a
// thread, and setting a deadline is almost free.
package sock

import (
	"io"
	"net"
	"time"
)

// Conn is a net.Conn with cheap deadlines. At any time, only one goroutine may read and set read
// deadlines, and only one may write and set write deadlines.
type Conn struct {
	net.Conn
	socket        *socket       // nil if Conn is not a TCP connection
	io            io.ReadWriter // socket, or Conn if that is nil
	reads, writes lazyDeadline
	unread        []byte // see Unread
	isPolling     bool   // see Poll
	hasReceived   bool   // a Read in the current Poll has returned data
}

// New wraps a TCP or Unix connection. It uses the cheaper system calls only for TCP. TLS belongs on
// top of the result, because it cannot repeat a write after a deadline.
func New(c net.Conn) *Conn {
	out := &Conn{Conn: c, io: c, socket: newSocket(c)}
	out.reads.set = c.SetReadDeadline
	out.writes.set = c.SetWriteDeadline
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
			c.unread = nil // frees the memory
		}
		return n, nil
	}
	if c.isPolling {
		n, err := c.socket.readNow(b)
		c.hasReceived = c.hasReceived || n > 0
		return n, err
	}
	for {
		n, err := c.io.Read(b)
		if err == nil || n > 0 || !c.reads.rearm(err) {
			return n, err
		}
	}
}

// Unread makes Read return data before anything else. The connection keeps the slice.
func (c *Conn) Unread(data []byte) { c.unread = data }

// Poll calls read, during which Read returns syscall.EAGAIN instead of waiting for data. It reports
// whether any data has arrived. crypto/tls and bufio keep working after this error, so a caller
// can look at what has arrived through both. c must be a TCP connection.
func (c *Conn) Poll(read func()) (hasReceived bool) {
	c.isPolling = true
	c.hasReceived = false
	read()
	c.isPolling = false
	return c.hasReceived
}

// AbortReads makes the current Read and all later ones time out. Any goroutine may call it.
func (c *Conn) AbortReads() { c.reads.abort() }

// AbortWrites makes the current Write and all later ones time out. Any goroutine may call it.
func (c *Conn) AbortWrites() { c.writes.abort() }

// Write implements net.Conn.
func (c *Conn) Write(b []byte) (int, error) {
	total := 0
	for {
		n, err := c.io.Write(b[total:])
		total += n
		if err == nil || !c.writes.rearm(err) {
			return total, err
		}
	}
}

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.reads.request(t) }

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error { return c.writes.request(t) }

// SetDeadline implements net.Conn.
func (c *Conn) SetDeadline(t time.Time) error {
	if err := c.reads.request(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

// ClearDeadlines removes both deadlines immediately. Afterwards, those of c.Conn can be used instead.
func (c *Conn) ClearDeadlines() {
	c.reads.clear()
	c.writes.clear()
}

// halfCloser is a TCP or Unix connection.
type halfCloser interface {
	CloseRead() error
	CloseWrite() error
}

// CloseRead makes Read return io.EOF instead of waiting for data. Any goroutine may call it.
func (c *Conn) CloseRead() error { return c.Conn.(halfCloser).CloseRead() }

// CloseWrite tells the other side that no more data will come.
func (c *Conn) CloseWrite() error { return c.Conn.(halfCloser).CloseWrite() }

// Reset closes a TCP connection so that the other side gets an error instead of io.EOF.
func (c *Conn) Reset() {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if the connection is closed
	}
	_ = c.Close()
}
