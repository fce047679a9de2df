package httpserver

import (
	"time"

	"github.com/dengine/dengine/internal/network/sock"
	"github.com/valyala/fasthttp"
)

// A write must not be executed after its client has given up, because it could overwrite the
// client's next write.
//
// A request can be delayed before the server sees it: in the accept queue during a restart, in the
// socket of a paused process, or behind a pipelined request. To detect this, the server asks the
// kernel when the client's last data arrived (TCP_INFO), once after the headers and again after the
// body. If that was more than 50 ms ago and the client has closed the connection, it responds with
// 503 client_left.
//
// A client that half-closes right after sending its request, as "nc -N" does, is still served
// unless the request is delayed. A body over 32 KiB always counts as delayed, because the rest of
// it can sit in the client's socket and look fresh when it arrives.
//
// On a busy connection, the check costs one system call every 50 ms. Handlers that make a write
// wait call Conn.CheckClient afterwards. The arrival time is not available on Unix sockets, under
// gVisor or outside Linux, so in those cases every write from a closed connection is dropped.

// maxDataAge is how long after receiving data we assume that the client is still connected, without
// checking its socket.
const maxDataAge = 50 * time.Millisecond

// maxUnstalledBytes is the size of the largest body that can arrive in full even if the server is
// not reading. It is half of Linux's initial receive window.
const maxUnstalledBytes = 32 << 10

// ErrClientGone is the response to a write that was dropped because the client disconnected.
var ErrClientGone = closingProblem(fasthttp.StatusServiceUnavailable, "client_left",
	"the client closed or half-closed the connection while the request was waiting; "+
		"keep the connection open until the response arrives")

// CheckClient returns ErrClientGone if the client has disconnected and has not sent data recently.
// Call it before executing a write that had to wait. It is safe to call from any goroutine and
// rarely needs a system call on a busy connection.
func (c *Conn) CheckClient() error {
	if c.dataIsStale() && c.ClientGone() {
		return ErrClientGone
	}
	return nil
}

// CheckClient calls Conn.CheckClient on the underlying connection.
func (t *Tunnel) CheckClient() error { return t.conn.CheckClient() }

// dataIsStale reports whether the kernel last received data from the client at least maxDataAge
// ago. It also returns true if the arrival time is unavailable.
func (c *Conn) dataIsStale() bool {
	if c.ageUnknown.Load() {
		return true
	}

	now := time.Since(processStart)
	if now < time.Duration(c.freshUntil.Load()) {
		return false
	}

	age, ok := sock.DataAge(c.socket.Conn)
	if !ok {
		c.ageUnknown.Store(true)
		return true
	}
	if age >= maxDataAge {
		return true
	}

	c.freshUntil.Store(int64(now - age + maxDataAge))
	return false
}

// IsWrite reports whether the request's method can modify data.
func (x *Exchange) IsWrite() bool {
	switch string(x.Head.Method) {
	case fasthttp.MethodGet, fasthttp.MethodHead, fasthttp.MethodOptions:
		return false
	}
	return true
}

// isAbandoned reports whether the request is a write that may have been delayed and whose client
// has disconnected. It is called once after the headers and again after the body.
//
// A large body always counts as delayed. Part of it can sit in the client's socket until the server
// starts reading, and it then looks fresh even if the client is long gone.
func (b *bodyReader) isAbandoned() bool {
	x := b.exchange
	if !x.IsWrite() {
		return false
	}
	b.delayed = b.delayed || b.total > maxUnstalledBytes || x.conn.dataIsStale()
	return b.delayed && x.conn.ClientGone()
}
