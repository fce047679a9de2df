package livepage

import (
	"bufio"
	"net/netip"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/traffic"
	"github.com/valyala/fasthttp"
)

// historyMessage is the first message on an event stream.
type historyMessage struct {
	Version string           `json:"version"`
	Started int64            `json:"started"` // when the balancer started
	Clients string           `json:"clients"` // address of the client port
	HTTPS   bool             `json:"https"`   // clients must use TLS
	Control bool             `json:"control"` // a launcher is available, so the buttons are enabled
	Faults  bool             `json:"faults"`  // the launcher can partition a node from the network
	TCP     bool             `json:"tcp"`     // show TCP connections instead of requests
	Samples []sample         `json:"samples"`
	Events  []event          `json:"events"`
	Slow    []traffic.Record `json:"slow"`

	TokenHash []byte `json:"token_hash,omitempty"` // see Control.tokenHash
}

// A viewer is a browser that is subscribed to the event stream.
type viewer struct {
	page   *Page
	addr   netip.Addr
	frames chan []byte // closed to end the stream
}

// serveEvents starts an event stream.
func (p *Page) serveEvents(ctx *fasthttp.RequestCtx) {
	ctx.SetContentType("text/event-stream")
	if ctx.IsHead() {
		return
	}

	v := &viewer{page: p, addr: connlimit.RemoteIP(ctx.Conn()), frames: make(chan []byte, maxQueuedFrames)}
	if !p.addViewer(v) {
		protocol.NewProblem(fasthttp.StatusServiceUnavailable, "too_many_viewers",
			"this page is open in too many browsers; close one of them").Write(ctx)
		return
	}

	ctx.Response.ImmediateHeaderFlush = true
	ctx.SetBodyStreamWriter(func(w *bufio.Writer) {
		defer v.close()
		for f := range v.frames {
			_, _ = w.Write(f) // Flush will report any error
			if w.Flush() != nil {
				return
			}
		}
	})
}

// addViewer sends the history to v and subscribes it to updates. It returns false if there are too
// many viewers, either in total or from v's address.
func (p *Page) addViewer(v *viewer) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || !p.viewerSlots.TryAcquire(v.addr, 1, maxViewers) {
		return false
	}

	// Omit the parts of the current state that are already in the history.
	cur := p.current
	cur.Events = nil
	cur.Sample = nil
	cur.Slow = nil
	cur.Outdated = cur.Outdated || time.Since(time.UnixMilli(cur.At)) > maxSilence

	msg := historyMessage{
		Version: p.version,
		Started: p.started.UnixMilli(),
		Clients: p.clientAddr,
		HTTPS:   p.HTTPS,
		Control: p.control.enabled(),
		Faults:  p.control.Faults,
		TCP:     p.TCPProxy != nil,
		Samples: p.history.samples,
		Events:  p.history.events,
		Slow:    p.forViewers(p.history.slow),

		TokenHash: p.control.tokenHash(),
	}
	v.frames <- append(encodeFrame("history", msg), encodeFrame("message", cur)...)
	p.viewers[v] = struct{}{}
	return true
}

// closeViewers closes all event streams and rejects new ones.
func (p *Page) closeViewers() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for v := range p.viewers {
		v.closeLocked()
	}
}

// send queues a message for the viewer. If the queue is full, it closes the stream and lets the
// browser reconnect. Page.mu must be held.
func (v *viewer) send(frame []byte) {
	select {
	case v.frames <- frame:
	default:
		v.closeLocked()
	}
}

// closeLocked closes the stream. Page.mu must be held.
func (v *viewer) closeLocked() {
	delete(v.page.viewers, v)
	v.page.viewerSlots.Release(v.addr, 1)
	close(v.frames)
}

// close closes the stream if it is still open.
func (v *viewer) close() {
	v.page.mu.Lock()
	defer v.page.mu.Unlock()
	if _, ok := v.page.viewers[v]; ok {
		v.closeLocked()
	}
}
