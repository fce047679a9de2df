package httpserver

import (
	"errors"
	"io"
	"runtime"
	"sync"
	"time"
)

// This file reads from a client. fasthttp gets one head at a time, and nothing else. What has arrived
// behind a head stays in the Conn, for the body, the next request or a tunnel.

// readBuffer is memory for Conn.unread. A connection has one only while it has unread bytes.
type readBuffer [16 << 10]byte

var readBuffers = sync.Pool{New: func() any { return new(readBuffer) }}

// crlf is an empty line. Some clients send one behind a body (RFC 9112, section 2.2). It must not
// begin a request, or the idle connection would get status 408.
const crlf = "\r\n"

// errUnclearHead means that fasthttp and http1.HeadScanner disagree on where a head ends.
var errUnclearHead = errors.New("the end of the headers is ambiguous")

// Read implements net.Conn for fasthttp. It returns the next part of the current head.
func (c *Conn) Read(p []byte) (int, error) {
	p = p[:min(len(p), len(readBuffer{}))]
	if c.phase == phaseIdle && string(c.unread) == crlf {
		c.setUnread(nil)
	}
	switch {
	case c.head.HasEnded:
		return 0, errUnclearHead
	case len(c.unread) > 0:
		n := c.head.Scan(c.unread[:min(len(p), len(c.unread))])
		return c.takeUnread(p[:n]), nil
	case c.phase == phaseIdle && c.wasSuspended:
		// One change can make thousands of connections idle at the same time. fasthttp waits without a
		// buffer only for the first request, so it must begin anew.
		c.wasSuspended = false
		c.afterClose = c.serveRequests
		return 0, io.EOF
	}
	n, err := c.receive(p)
	for c.phase == phaseIdle && string(p[:n]) == crlf {
		n, err = c.receive(p)
	}
	end := c.head.Scan(p[:n])
	if end < n {
		c.buffer = readBuffers.Get().(*readBuffer)
		c.unread = append(c.buffer[:0], p[end:n]...)
	}
	return end, err
}

// takeUnread moves unread bytes to p, and returns their number.
func (c *Conn) takeUnread(p []byte) int {
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	if len(c.unread) == 0 {
		c.setUnread(nil)
	}
	return n
}

// setUnread replaces the unread bytes with data that are not in a readBuffer.
func (c *Conn) setUnread(data []byte) {
	c.unread = data
	if c.buffer != nil {
		readBuffers.Put(c.buffer)
		c.buffer = nil
	}
}

// receive reads from the socket, with the timeout of the phase. It returns either data or an error.
func (c *Conn) receive(p []byte) (int, error) {
	c.reads++
	_ = c.socket.SetReadDeadline(c.readDeadline()) // if this fails, so does Read
	if c.phase == phaseIdle && c.server.open.Load() >= manyConns {
		runtime.Gosched() // afterwards, the request has often arrived, which saves a system call
	}
	n, err := c.stream.Read(p)
	if n > 0 {
		return n, nil // TLS repeats its error in the next call
	}
	return 0, err
}

// readDeadline returns the deadline for a read that begins now.
func (c *Conn) readDeadline() time.Time {
	limits := c.server.limits.Load()
	switch c.phase {
	case phaseIdle:
		return c.since.Add(limits.IdleTimeout)
	case phaseHead:
		if c.since.IsZero() {
			c.since = time.Now()
		}
		return c.since.Add(limits.HeaderTimeout)
	}
	deadline := time.Now().Add(limits.BodyTimeout)
	if until := c.exchange.body.bufferUntil; !until.IsZero() && until.Before(deadline) {
		return until
	}
	return deadline
}

// bodySource is a Conn as the source of a body. It implements http1.Source.
type bodySource Conn

func (s *bodySource) Read(p []byte) (int, error) {
	c := (*Conn)(s)
	if len(c.unread) > 0 {
		return c.takeUnread(p), nil
	}
	return c.receive(p)
}

func (s *bodySource) ReadByte() (byte, error) {
	c := (*Conn)(s)
	if len(c.unread) == 0 {
		c.buffer = readBuffers.Get().(*readBuffer)
		n, err := c.receive(c.buffer[:])
		if err != nil {
			c.setUnread(nil)
			return 0, err
		}
		c.unread = c.buffer[:n]
	}
	var b [1]byte
	c.takeUnread(b[:])
	return b[0], nil
}
