package httpserver

import (
	"time"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/valyala/fasthttp"
)

// A write must not be executed after its client has given up, because it could overwrite the
// client's next write. DESIGN.md explains the rule.

// maxSilence is how long after its last data a client counts as present without a look at its socket.
const maxSilence = 50 * time.Millisecond

// maxUnstalledBytes is the longest body that arrives completely while the server does not read. It is
// half of the first receive window of Linux.
const maxUnstalledBytes = 32 << 10

// ErrClientLeft is the response to a write that is dropped because its client has left.
var ErrClientLeft = closingProblem(fasthttp.StatusServiceUnavailable, "client_left",
	"the client closed or half-closed the connection while the request was waiting; "+
		"keep the connection open until the response arrives")

// CheckClient returns ErrClientLeft if the client has left, and its last data have waited for a
// while. Call it before a write is executed after a wait. Any goroutine may call it. It makes no
// system call for most requests of a busy connection.
func (c *Conn) CheckClient() error {
	if c.isSilent() && c.HasLeft() {
		return ErrClientLeft
	}
	return nil
}

// CheckClient is Conn.CheckClient for the connection of a tunnel.
func (t *Tunnel) CheckClient() error { return t.conn.CheckClient() }

// isSilent reports whether the kernel has received no data of the client for maxSilence. It also
// returns true if the kernel does not tell.
func (c *Conn) isSilent() bool {
	if c.ageUnknown.Load() {
		return true
	}

	now := time.Since(processStart)
	if now < time.Duration(c.presentUntil.Load()) {
		return false
	}
	silence, isKnown := sock.Silence(c.socket.Conn)
	if !isKnown {
		c.ageUnknown.Store(true)
		return true
	}
	if silence >= maxSilence {
		return true
	}
	c.presentUntil.Store(int64(now - silence + maxSilence))
	return false
}

// IsWrite reports whether the method of the request is one that changes data.
func (x *Exchange) IsWrite() bool {
	switch string(x.Head.Method) {
	case fasthttp.MethodGet, fasthttp.MethodHead, fasthttp.MethodOptions:
		return false
	}
	return true
}

// isAbandoned reports whether the request is a write that may have waited, and whose client has left.
// The server asks after the head and after the body. A long body can wait unseen in the socket of a
// client that has left: its rest arrives when the server reads, and so looks new.
func (b *bodyReader) isAbandoned() bool {
	x := b.exchange
	if !x.IsWrite() {
		return false
	}
	b.hasWaited = b.hasWaited || b.total > maxUnstalledBytes || x.conn.isSilent()
	return b.hasWaited && x.conn.HasLeft()
}
