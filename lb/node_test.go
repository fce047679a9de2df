package lb_test

import (
	"bufio"
	"bytes"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// node is a scripted dengine node with a health port and an HTTP port.
type node struct {
	id     string
	http   string
	health string
	hits   atomic.Int64
	writes atomic.Int64
	// isBlocked makes the HTTP port close connections without responding.
	isBlocked atomic.Bool

	mu      sync.Mutex
	report  healthcheck.Report
	changed chan struct{}
	epoch   int
	handle  fasthttp.RequestHandler
	server  *fasthttp.Server
	muxes   int  // number of muxes that were opened
	alone   bool // the node accepts no muxes
}

func (n *node) Report() healthcheck.Report {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.report
}

func (n *node) Changed(epoch string) <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if epoch != n.report.Epoch {
		done := make(chan struct{})
		close(done)
		return done
	}
	return n.changed
}

// set changes the report, and ends the long polls on /primary.
func (n *node) set(change func(*healthcheck.Report)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change(&n.report)
	n.epoch++
	n.report.Epoch = n.id + "-" + strconv.Itoa(n.epoch)
	close(n.changed)
	n.changed = make(chan struct{})
}

func (n *node) lead(term uint64) {
	n.set(func(r *healthcheck.Report) {
		r.Role, r.Term, r.Primary, r.Replica, r.Following, r.Ready = healthcheck.RoleLeader, term, true, false, false, true
	})
}

func (n *node) follow(term uint64) {
	n.set(func(r *healthcheck.Report) {
		r.Role, r.Term, r.Primary, r.Replica, r.Following, r.Ready = healthcheck.RoleFollower, term, false, true, true, true
	})
}

// locked calls f while it holds the lock.
func (n *node) locked(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

// answer scripts the HTTP port.
func (n *node) answer(h fasthttp.RequestHandler) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.handle = h
}

func (n *node) serve(ctx *fasthttp.RequestCtx) {
	if n.isBlocked.Load() {
		n.end(ctx)
		return
	}
	isPortCheck := string(ctx.Path()) == healthcheck.PathPrimary && string(ctx.UserAgent()) == "dengine-lb"
	if isPortCheck {
		return
	}
	if string(ctx.Path()) == "/dengine/mux" && n.mux(ctx) {
		return
	}
	n.hits.Add(1)
	ctx.SetUserValue("node", n)
	if !ctx.IsGet() && !ctx.IsHead() {
		n.writes.Add(1)
	}
	n.mu.Lock()
	h := n.handle
	n.mu.Unlock()
	ctx.Response.Header.Set("Dengine-Node", n.id)
	if h != nil {
		h(ctx)
		return
	}
	ctx.SetBodyString(n.id)
}

// mux turns the connection into a mux if the request asks for it, and reports whether it did.
func (n *node) mux(ctx *fasthttp.RequestCtx) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.alone || string(ctx.Request.Header.Peek("Upgrade")) != protocol.Mux {
		return false
	}
	ctx.SetStatusCode(101)
	ctx.Response.Header.Set("Connection", "Upgrade")
	ctx.Response.Header.Set("Upgrade", protocol.Mux)
	ctx.Hijack(func(c net.Conn) {
		own := c.(interface{ UnsafeConn() net.Conn }).UnsafeConn() // Close of the hijacked connection does nothing
		n.mu.Lock()
		n.muxes++
		n.mu.Unlock()
		n.serveMux(own)
	})
	return true
}

// serveMux answers each request on a mux in a goroutine of its own, so that tests can delay single
// ones.
func (n *node) serveMux(c net.Conn) {
	frames := protocol.NewFrameReader(c)
	for {
		stream, request, err := protocol.ReadFrame(frames)
		if err != nil {
			return
		}
		request = bytes.Clone(request)
		go func() { _, _ = c.Write(protocol.AppendFrame(nil, stream, n.serveFrame(c, request))) }()
	}
}

// serveFrame answers a request that arrived on a mux.
func (n *node) serveFrame(over net.Conn, request []byte) []byte {
	var ctx fasthttp.RequestCtx
	ctx.Init2(over, nolog{}, false)
	ctx.Request.Header.DisableNormalizing()
	if err := ctx.Request.Read(bufio.NewReaderSize(bytes.NewReader(request), len(request))); err != nil {
		panic(err) // the balancer sends valid requests
	}
	ctx.SetUserValue(muxedConn, over)
	n.serve(&ctx)
	b := new(bytes.Buffer)
	_, _ = ctx.Response.WriteTo(b) // memory accepts everything
	return b.Bytes()
}

// muxedConn is the user value with the connection of a request that arrived on a mux.
const muxedConn = "muxed"

func isMuxed(ctx *fasthttp.RequestCtx) bool { return ctx.UserValue(muxedConn) != nil }

// end closes the connection of a request. If that is a mux, all requests on it end.
func (n *node) end(ctx *fasthttp.RequestCtx) { _ = ctx.Conn().Close() }

// startNode starts a follower of term 1.
func startNode(t testing.TB, id string) *node {
	t.Helper()
	n := &node{id: id, changed: make(chan struct{})}
	n.report.ID = id
	n.follow(1)
	done := make(chan struct{})
	h := &healthcheck.Handler{Source: n, Done: done}
	n.health = startServer(t, &fasthttp.Server{Handler: h.Serve, NoDefaultServerHeader: true}, func() { close(done) })
	n.server = &fasthttp.Server{Handler: n.serve, NoDefaultServerHeader: true, DisableHeaderNamesNormalizing: true}
	n.http = startServer(t, n.server, nil)
	return n
}
