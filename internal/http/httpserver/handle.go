package httpserver

import (
	"bytes"
	"io"
	"net"
	"slices"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// This file has the functions that fasthttp calls for a request, in the order of the calls.

// trackState is called when a request begins to arrive, and when its response has been sent.
func trackState(nc net.Conn, state fasthttp.ConnState) {
	c := nc.(*Conn)
	switch state {
	case fasthttp.StateActive:
		c.beginRequest()
	case fasthttp.StateIdle:
		c.exchange.finish()
		c.discardBody()
		c.setIdle()
	}
}

// discardBody reads what the handler has left of a short body, so that the next request can follow.
func (c *Conn) discardBody() {
	if c.exchange.body.hasEnded.Load() {
		return
	}
	if _, err := io.Copy(io.Discard, &c.exchange.body); err != nil {
		c.setUnread(nil) // a part of the body must not be taken for a request
		c.CloseSoon()
	}
}

// hideBody is called after the head has been parsed. It makes fasthttp believe that no body follows,
// because bodyReader reads it. admit still sees the headers that the client has sent.
func hideBody(h *fasthttp.RequestHeader) fasthttp.RequestConfig {
	if h.ContentLength() != http1.Unframed {
		h.SetContentLength(0)
		if bytes.Contains(h.RawHeaders(), []byte("100-")) {
			normalizeExpect(h)
		}
	}
	return fasthttp.RequestConfig{}
}

// normalizeExpect lets fasthttp find an Expect header whose name has another case.
func normalizeExpect(h *fasthttp.RequestHeader) {
	for name, value := range h.All() {
		if http1.EqualFold(name, fasthttp.HeaderExpect) {
			h.SetBytesV(fasthttp.HeaderExpect, value)
			return
		}
	}
}

// handleError responds to a request that fasthttp could not read.
func (s *Server) handleError(ctx *fasthttp.RequestCtx, err error) {
	x := exchangeOf(ctx)
	x.Head.Method = nil
	x.refuse(ReadProblem(err, s.limits.Load()), false)
}

// handleExpect returns the status for a client that waits before it sends the body.
func (s *Server) handleExpect(ctx *fasthttp.RequestCtx) int {
	x := exchangeOf(ctx)
	if !s.admit(x) {
		return ctx.Response.StatusCode()
	}
	if s.config.WantsBody == nil || s.config.WantsBody(x) {
		return fasthttp.StatusContinue
	}
	x.conn.closeAfterResponse()
	ctx.Response.SkipBody = ctx.IsHead()
	return ctx.Response.StatusCode()
}

// maxDiscarded is the longest body that the server reads and discards after the response, so that
// the connection can stay open.
const maxDiscarded = 64 << 10

// handle responds to a request.
func (s *Server) handle(ctx *fasthttp.RequestCtx) {
	x := exchangeOf(ctx)
	if !s.admit(x) {
		return
	}
	s.serve(x)
	if x.reserved == 0 && !ctx.Response.IsBodyStream() {
		length := len(ctx.Response.Body())
		if length > maxUncounted && !x.Reserve(length) {
			x.conn.isOverMemoryLimit = true
		}
	}
	// The rest of a body would reset a connection that is closed without lingering.
	isLong := x.Head.Length == http1.Chunked || x.Head.Length > maxDiscarded
	leavesRest := !x.body.hasEnded.Load() && (isLong || x.IsLast())
	if leavesRest || x.conn.isAborted.Load() || s.IsDraining() || ctx.Response.ConnectionClose() {
		x.conn.closeAfterResponse()
	}
}

func exchangeOf(ctx *fasthttp.RequestCtx) *Exchange {
	x := &ctx.Conn().(*Conn).exchange
	x.ctx = ctx
	x.Response = &ctx.Response
	return x
}

// admit validates a request. If it returns false, it has filled the response.
func (s *Server) admit(x *Exchange) bool {
	c := x.conn
	c.phase = phaseBody
	c.isOverMemoryLimit = false
	limits := s.limits.Load()
	problem := limits.check(&x.Head, &x.ctx.Request.Header)
	x.body.begin(x)
	switch {
	case problem != nil: // the first problem counts
	case c.head.HasBareLF || !c.head.HasEnded:
		problem = protocol.BadRequest("lines must end in CR LF")
	case s.config.TLSOnly && c.tls == nil && !slices.Contains(s.config.PlainPaths, string(x.Head.Target)):
		problem = httpsOnly(x.Head.Host)
	case x.body.isAbandoned():
		problem = ErrClientLeft
		s.log.Info("dropped a write because the client disconnected", zap.Stringer("client", c.Client()))
	case !x.Head.HasBody() && !c.client.SetBusy(): // otherwise, bodyReader.Read calls SetBusy
		problem = ReadProblem(errEvicted, limits)
	}
	if problem != nil {
		x.refuse(problem, false)
	}
	return problem == nil
}

var errPanic = protocol.NewProblem(fasthttp.StatusInternalServerError, "internal",
	"internal server error; see the server's log for details")

// serve calls the handler. A panic would otherwise end the process.
func (s *Server) serve(x *Exchange) {
	defer func() {
		if s.logPanic(recover()) {
			x.refuse(errPanic, true)
		}
	}()
	s.handler.Serve(x)
}

// logPanic logs the result of recover, and reports whether there was a panic.
func (s *Server) logPanic(recovered any) bool {
	if recovered != nil {
		s.log.Error("handler panicked", zap.Any("panic", recovered), zap.Stack("stack"))
	}
	return recovered != nil
}
