package httpserver

import (
	"bytes"
	"net"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/http1"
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
		c.setIdle()
	}
}

// prepareBody is called after the head has been parsed. It keeps fasthttp from waiting for more of
// the body than necessary, so that a client gets a refusal at once.
func (s *Server) prepareBody(h *fasthttp.RequestHeader) fasthttp.RequestConfig {
	length := h.ContentLength()
	if length == http1.Unframed {
		return fasthttp.RequestConfig{}
	}
	if length > s.limits.Load().BodyBytes {
		h.SetContentLength(0) // admit still sees the length that the client has sent
	}
	if bytes.Contains(h.RawHeaders(), []byte("100-")) {
		normalizeExpect(h)
	}
	return fasthttp.RequestConfig{
		MaxRequestBodySize: 1,         // fasthttp reads this much before it calls the handler
		ReadTimeout:        time.Hour, // any value: see Conn.SetReadDeadline
	}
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

// maxDiscarded is the longest body that fasthttp may read and discard after the response, so that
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
	isLong := x.Head.Length == http1.Chunked || x.Head.Length > maxDiscarded
	hasLongRest := isLong && !x.body.hasEnded
	if hasLongRest || x.conn.isAborted.Load() || s.IsDraining() || ctx.Response.ConnectionClose() {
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
	x.body = bodyReader{exchange: x, hasEnded: !x.Head.HasBody()}
	switch {
	case problem != nil: // the first problem counts
	case c.requestLine.HasBareLF:
		problem = protocol.BadRequest("lines must end in CR LF")
	case c.followsChunks:
		// fasthttp ends trailers at a bare LF. A proxy that does not could take this request for
		// trailers, and let it pass unchecked.
		problem = protocol.BadRequest("a request must not be pipelined behind a body in chunks: " +
			"wait for the response first")
	case s.config.TLSOnly && c.tls == nil && !slices.Contains(s.config.PlainPaths, string(x.Head.Target)):
		problem = httpsOnly(x.Head.Host)
	case x.body.hasEnded && !c.client.SetBusy(): // otherwise, bodyReader.Read calls SetBusy
		problem = ReadProblem(errEvicted, limits)
	}
	if problem != nil {
		x.refuse(problem, false)
	}
	return problem == nil
}

var errPanic = protocol.NewProblem(fasthttp.StatusInternalServerError, "internal",
	"the server has a bug; its log has the details")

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
