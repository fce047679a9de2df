package page

import (
	"bufio"
	"net/netip"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/traffic"
	"github.com/valyala/fasthttp"
)

// history is the first message of an event stream.
type history struct {
	Version string           `json:"version"`
	Control bool             `json:"control"` // there is a launcher for the buttons
	Faults  bool             `json:"faults"`  // the launcher can interrupt a node's network
	TCP     bool             `json:"tcp"`     // clients open TCP connections, which the page shows instead of requests
	Samples []sample         `json:"samples"`
	Events  []event          `json:"events"`
	Slow    []traffic.Record `json:"slow"`
}

// viewer is an event stream.
type viewer struct {
	page   *Page
	from   netip.Addr
	frames chan []byte // closed to end the stream
}

// serveEvents starts an event stream.
func (p *Page) serveEvents(ctx *fasthttp.RequestCtx) {
	ctx.SetContentType("text/event-stream")
	if ctx.IsHead() {
		return
	}
	v := &viewer{page: p, from: connlimit.AddressOf(ctx.Conn()), frames: make(chan []byte, maxFrames)}
	if !p.join(v) {
		protocol.NewProblem(fasthttp.StatusServiceUnavailable, "too_many_viewers",
			"this page is open in too many browsers; close one of them").Write(ctx)
		return
	}
	ctx.Response.ImmediateHeaderFlush = true
	ctx.SetBodyStreamWriter(func(w *bufio.Writer) {
		defer v.leave()
		for f := range v.frames {
			_, _ = w.Write(f) // Flush returns the error
			if w.Flush() != nil {
				return
			}
		}
	})
}

// join sends the history and all further messages to a viewer. It returns false if there are too
// many viewers, or too many from the same address.
func (p *Page) join(v *viewer) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.hasEnded || !p.places.TryAcquire(v.from, 1, maxViewers) {
		return false
	}
	// The history has the events, the sample and the slow requests of the present state.
	now := p.now
	now.Events = nil
	now.Sample = nil
	now.Slow = nil
	past := history{
		p.version, p.control.isSet(), p.control.Faults, p.Stream != nil,
		p.record.samples, p.record.events, p.record.slow,
	}
	v.frames <- append(frame("history", past), frame("message", now)...)
	p.viewers[v] = struct{}{}
	return true
}

// end ends all event streams.
func (p *Page) end() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hasEnded = true
	for v := range p.viewers {
		v.drop()
	}
}

// send adds a message to the stream. If too many messages are waiting, it ends the stream, and the
// browser connects again. The page's lock is held.
func (v *viewer) send(frame []byte) {
	select {
	case v.frames <- frame:
	default:
		v.drop()
	}
}

// drop ends the stream. The page's lock is held.
func (v *viewer) drop() {
	delete(v.page.viewers, v)
	v.page.places.Release(v.from, 1)
	close(v.frames)
}

// leave ends the stream, unless it has ended already.
func (v *viewer) leave() {
	v.page.mu.Lock()
	defer v.page.mu.Unlock()
	if _, ok := v.page.viewers[v]; ok {
		v.drop()
	}
}
