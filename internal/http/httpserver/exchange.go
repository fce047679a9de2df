package httpserver

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// Exchange is one request and its response. The server uses it again for the next request of the
// connection.
type Exchange struct {
	Head     http1.Head
	Body     []byte // what Buffer has read; nil if the request has no body
	Response *fasthttp.Response
	// State belongs to the handler. The server keeps it for the next request.
	State any

	server     *Server
	conn       *Conn // nil if the request came in a frame
	ctx        *fasthttp.RequestCtx
	body       bodyReader
	arrival    uint64     // of a request in a frame: see Arrival
	reserved   int        // bytes of the server's memory
	reservedBy netip.Addr // the client that reserved counts for
	done       func()     // see Defer
	isResumed  bool
}

// Conn returns the client's connection, or nil if the request came in a frame.
func (x *Exchange) Conn() *Conn { return x.conn }

// IsDraining reports whether the server is about to stop.
func (x *Exchange) IsDraining() bool { return x.server.IsDraining() }

// IsClosing reports whether the server accepts no more connections, and waits for its last requests.
func (x *Exchange) IsClosing() bool { return x.server.IsClosing() }

// IsLast reports whether the client has asked for the end of its connection after this request. The
// request must not be in a frame.
func (x *Exchange) IsLast() bool { return x.ctx.Request.Header.ConnectionClose() }

// IsInFrame reports whether the request came over a mux, so that its response must fit in a frame.
func (x *Exchange) IsInFrame() bool { return x.conn == nil }

// Arrival returns a number that pipelined requests share if all of them had arrived before the
// first was served.
func (x *Exchange) Arrival() uint64 {
	if x.conn != nil {
		return x.conn.reads
	}
	return x.arrival
}

// Client returns the address for which the request counts in limits for each client. Behind trusted
// proxies, that is the last address in X-Forwarded-For that is not one of them, because the client
// can write anything into those before. The result is the zero value for a request in a frame,
// which comes from a balancer.
func (x *Exchange) Client() netip.Addr {
	if x.conn == nil {
		return netip.Addr{}
	}
	addr := x.conn.Client()
	limits := x.server.limits.Load()
	if !limits.Trusts(addr) {
		return addr
	}
	for _, f := range slices.Backward(x.Head.Fields) {
		if !f.Is(fasthttp.HeaderXForwardedFor) {
			continue
		}
		for _, text := range slices.Backward(strings.Split(string(f.Value), ",")) {
			next, err := parseForwarded(strings.TrimSpace(text))
			if err != nil || !limits.Trusts(addr) {
				return addr
			}
			addr = next.Unmap()
		}
	}
	return addr
}

// parseForwarded parses an address in X-Forwarded-For. Some proxies add the port.
func parseForwarded(text string) (netip.Addr, error) {
	if a, err := netip.ParseAddrPort(text); err == nil {
		return a.Addr(), nil
	}
	return netip.ParseAddr(text)
}

// Reserve reserves memory for a long body until the response has been sent. It returns false if
// the client's share of Limits.MemoryBytes is in use.
func (x *Exchange) Reserve(bytes int) bool {
	if x.reserved == 0 {
		x.reservedBy = x.Client() // a reload can change the result of Client
	}
	limit := x.server.limits.Load().MemoryBytes
	if !x.server.memory.TryAcquire(x.reservedBy, int64(bytes), int64(limit)) {
		return false
	}
	x.reserved += bytes
	return true
}

// Refuse replaces the response with an error.
func (x *Exchange) Refuse(problem *protocol.Problem) {
	x.Response.Reset()
	x.Response.Header.DisableNormalizing()
	problem.Fill(x.Response)
}

// refuse is Refuse for an error of the server. The connection closes after it.
func (x *Exchange) refuse(problem *protocol.Problem, wasServed bool) {
	x.Refuse(problem)
	x.server.handler.AddErrorHeaders(x, wasServed)
	if x.conn == nil {
		return
	}
	x.conn.closeAfterResponse()
	if problem.Warning != "" {
		x.server.log.Warn(problem.Warning, zap.Stringer("client", x.conn.RemoteAddr()))
	}
}

// Defer makes the server call done after the response was sent or has failed, or after the wait of
// a suspended request. A request can have only one such function.
func (x *Exchange) Defer(done func()) { x.done = done }

// finish frees what the request has used, after its response was sent or has failed.
func (x *Exchange) finish() {
	if done := x.done; done != nil {
		x.done = nil
		done()
	}
	if x.reserved > 0 {
		x.server.memory.Release(x.reservedBy, int64(x.reserved))
		x.reserved = 0
	}
	x.body.release()
	x.Body = nil
	x.isResumed = false
}
