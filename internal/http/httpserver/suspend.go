package httpserver

import (
	"context"
	"net"
	"slices"

	"github.com/dengine/dengine/internal/http/http1"
)

// maxResuming limits how many resumed requests are handled concurrently. A single event can wake
// thousands of them, and each would hold a read buffer while waiting for a lock.
const maxResuming = 64

// maxBlocked limits how many requests can be in Block, as does an eighth of Limits.Conns.
const maxBlocked = 1024

// Block is like Suspend but calls wait before it returns, so the handler carries on and the request
// is not parsed again. That takes much less CPU time but more memory. If too many requests are
// blocked already, Block returns false without calling wait.
func (x *Exchange) Block(wait func(context.Context)) bool {
	s, c := x.server, x.conn
	defer s.blocked.Add(-1)
	if s.blocked.Add(1) > int64(min(maxBlocked, s.limits.Load().Conns/8)) {
		return false
	}

	c.releaseResumeSlot()
	c.await(wait)
	x.resumed = true
	return true
}

// await calls wait with a context that is cancelled if the client disconnects.
func (c *Conn) await(wait func(context.Context)) {
	ctx, cancel := c.CancelOnDisconnect(context.Background())
	defer cancel()
	wait(ctx)
	c.reads++ // change Arrival so that the request isn't served stale state from before the wait
}

// Suspend parks a request, freeing the 32 KiB that a running handler ties up in its stack and
// fasthttp's read buffer. The handler must return immediately, and its response is discarded. The
// server then calls wait in a new goroutine, with a context that is cancelled if the client
// disconnects. When wait returns, the handler is called again with the same request and must not
// block; see IsResumed.
//
// The request must not have a body or come from a mux. wait must not use x or any of the request's
// memory.
func (x *Exchange) Suspend(wait func(context.Context)) {
	c := x.conn
	h := &x.ctx.Request.Header
	fields := h.RawHeaders()
	if len(fields) == 0 {
		fields = []byte("\r\n")
	}
	space := []byte(" ")
	head := slices.Concat(h.Method(), space, h.RequestURI(), space, h.Protocol(), []byte("\r\n"), fields)

	x.ctx.HijackSetNoResponse(true)
	x.ctx.Hijack(func(net.Conn) {
		c.setUnread(append(head, c.unread...))
		c.afterClose = func() { c.resume(wait) } // fasthttp calls Close next
	})
}

// detach makes the request outlive fasthttp's hold on the connection, to free the same memory as Suspend does.
// Instead of closing, the connection calls rest in a new goroutine. If that returns true, it serves further requests.
func (x *Exchange) detach(rest func() (reuse bool)) {
	x.Head = x.Head.Clone()
	x.ctx, x.Response = nil, nil

	c := x.conn
	c.afterClose = func() {
		reuse := func() bool {
			defer func() { x.server.logPanic(recover()) }()
			return rest()
		}()
		if !reuse {
			_ = c.Close()
			return
		}

		x.finish()
		c.setIdle()
		c.serveRequests()
	}
}

// IsResumed reports whether the request was previously suspended or blocked.
func (x *Exchange) IsResumed() bool { return x.resumed }

// resume calls wait for a suspended request and then hands the connection back to fasthttp.
func (c *Conn) resume(wait func(context.Context)) {
	c.await(wait)

	c.exchange.finish()
	c.exchange.resumed = true
	c.phase = phaseIdle
	c.head = http1.HeadScanner{}

	c.server.resumeSlots <- struct{}{}
	c.hasResumeSlot = true
	c.wasSuspended = true
	c.serveRequests()
}

// releaseResumeSlot releases the connection's slot in Server.resumeSlots, if it holds one.
func (c *Conn) releaseResumeSlot() {
	if c.hasResumeSlot {
		c.hasResumeSlot = false
		<-c.server.resumeSlots
	}
}
