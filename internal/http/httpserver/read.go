package httpserver

import (
	"errors"
	"io"
	"runtime"
	"sync"
	"time"
)

// This file implements reading from the client. fasthttp only ever sees the headers of one request
// at a time. Any bytes after them stay in the Conn for the body, the next request or a tunnel.

// readBuffer is the pooled storage for Conn.unread. A connection only holds one while it has unread
// bytes.
type readBuffer [16 << 10]byte

var readBufferPool = sync.Pool{New: func() any { return new(readBuffer) }}

// crlf is the blank line that some clients send after a body (RFC 9112, section 2.2). If we treated
// it as the start of a request, the idle connection would time out with a 408.
const crlf = "\r\n"

// errAmbiguousHead is returned if fasthttp and http1.HeadScanner disagree about where the headers
// end.
var errAmbiguousHead = errors.New("the end of the headers is ambiguous")

// Read implements net.Conn for fasthttp. It never reads past the end of the current request's
// headers.
func (c *Conn) Read(p []byte) (int, error) {
	p = p[:min(len(p), len(readBuffer{}))]
	if c.phase == phaseIdle && string(c.unread) == crlf {
		c.setUnread(nil)
	}

	switch {
	case c.head.Done:
		return 0, errAmbiguousHead
	case len(c.unread) > 0:
		n := c.head.Scan(c.unread[:min(len(p), len(c.unread))])
		return c.takeUnread(p[:n]), nil
	case c.phase == phaseIdle && c.wasSuspended:
		// A single write can resume thousands of requests and leave their connections idle.
		// fasthttp holds on to a buffer while it waits for any request but the first, so restart
		// ServeConn to free it.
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
		c.buffer = readBufferPool.Get().(*readBuffer)
		c.unread = append(c.buffer[:0], p[end:n]...)
	}
	return end, err
}

// takeUnread moves buffered bytes into p and returns how many it moved.
func (c *Conn) takeUnread(p []byte) int {
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	if len(c.unread) == 0 {
		c.setUnread(nil)
	}
	return n
}

// setUnread replaces the unread bytes and releases the pooled buffer. data must not point into that
// buffer.
func (c *Conn) setUnread(data []byte) {
	c.unread = data
	if c.buffer != nil {
		readBufferPool.Put(c.buffer)
		c.buffer = nil
	}
}

// receive reads from the socket using the current phase's timeout. It returns data or an error, but
// never both.
func (c *Conn) receive(p []byte) (int, error) {
	c.reads++
	_ = c.socket.SetReadDeadline(c.readDeadline()) // Read will report any error
	if c.phase == phaseIdle && c.server.open.Load() >= minConnsToYield {
		runtime.Gosched() // the request often arrives in the meantime, saving a system call
	}

	n, err := c.stream.Read(p)
	if n > 0 {
		return n, nil // TLS will return any error again on the next call
	}
	return 0, err
}

// readDeadline returns the deadline for a read that starts now.
func (c *Conn) readDeadline() time.Time {
	limits := c.server.limits.Load()
	switch c.phase {
	case phaseIdle:
		return c.phaseStart.Add(limits.IdleTimeout)
	case phaseHead:
		if c.phaseStart.IsZero() {
			c.phaseStart = time.Now()
		}
		return c.phaseStart.Add(limits.HeaderTimeout)
	}

	deadline := time.Now().Add(limits.BodyTimeout)
	if until := c.exchange.body.bufferUntil; !until.IsZero() && until.Before(deadline) {
		return until
	}
	return deadline
}

// bodySource adapts a Conn to http1.Source for reading request bodies.
type bodySource Conn

func (s *bodySource) Read(p []byte) (int, error) {
	c := (*Conn)(s)
	if len(c.unread) > 0 {
		return c.takeUnread(p), nil
	}
	return c.receive(p)
}

func (s *bodySource) Buffered() int { return len(s.unread) }

// Peek waits only if nothing is buffered, so n must be 1 or at most Buffered.
func (s *bodySource) Peek(n int) ([]byte, error) {
	c := (*Conn)(s)
	if len(c.unread) == 0 {
		c.buffer = readBufferPool.Get().(*readBuffer)
		received, err := c.receive(c.buffer[:])
		if err != nil {
			c.setUnread(nil)
			return nil, err
		}
		c.unread = c.buffer[:received]
	}
	return c.unread[:n], nil
}

// Discard skips n of the buffered bytes.
func (s *bodySource) Discard(n int) (int, error) {
	c := (*Conn)(s)
	c.unread = c.unread[n:]
	if len(c.unread) == 0 {
		c.setUnread(nil)
	}
	return n, nil
}
