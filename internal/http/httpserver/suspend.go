package httpserver

import (
	"context"
	"net"
	"slices"

	"github.com/dengine/dengine/internal/http/http1"
)

// maxResuming is how many resumed requests are handled at the same time. One event can end thousands
// of waits, and each request would hold a read buffer while it waits for a lock.
const maxResuming = 64

// Suspend lets a request wait without the memory that a running handler needs: fasthttp's read
// buffer and the grown stack, together 32 KiB. The handler must return immediately, and its response is
// discarded. The server then calls wait in a new goroutine, with a context that ends if the client
// leaves. Afterwards, the handler gets the same request again, and must not block: see IsResumed.
//
// The request must have no body, and must not be in a frame. wait must not use x, or any bytes of
// the request.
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
		c.afterClose = func() { c.resume(wait) } // fasthttp now calls Close
	})
}

// IsResumed reports whether the handler has suspended this request before.
func (x *Exchange) IsResumed() bool { return x.isResumed }

// resume runs the wait of a suspended request, and gives the connection back to fasthttp.
func (c *Conn) resume(wait func(context.Context)) {
	ctx, cancel := c.WhileOpen(context.Background())
	wait(ctx)
	cancel()
	c.exchange.finish()
	c.exchange.isResumed = true
	c.phase = phaseIdle
	c.head = http1.HeadScanner{}
	c.reads++ // the request must not get a state from before its wait
	c.server.resumeSlots <- struct{}{}
	c.hasResumeSlot = true
	c.wasSuspended = true
	c.serveRequests()
}

// releaseResumeSlot lets another request be resumed, if the current one counts for maxResuming.
func (c *Conn) releaseResumeSlot() {
	if c.hasResumeSlot {
		c.hasResumeSlot = false
		<-c.server.resumeSlots
	}
}
