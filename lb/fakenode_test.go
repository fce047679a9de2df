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

// A fakeNode simulates a dengine node's health and HTTP ports.
type fakeNode struct {
	id     string
	http   string
	health string
	hits   atomic.Int64
	writes atomic.Int64
	// blocked makes the HTTP port close connections without responding.
	blocked atomic.Bool

	mu      sync.Mutex
	report  healthcheck.Report
	changed chan struct{}
	epoch   int
	handler fasthttp.RequestHandler
	server  *fasthttp.Server
	muxes   int  // number of muxes opened so far
	noMux   bool // reject mux upgrades
}

func (n *fakeNode) Report() healthcheck.Report {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.report
}

func (n *fakeNode) Changed(epoch string) <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if epoch != n.report.Epoch {
		done := make(chan struct{})
		close(done)
		return done
	}
	return n.changed
}

// update modifies the node's health report and wakes any long polls on /primary.
func (n *fakeNode) update(change func(*healthcheck.Report)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change(&n.report)
	n.epoch++
	n.report.Epoch = n.id + "-" + strconv.Itoa(n.epoch)
	close(n.changed)
	n.changed = make(chan struct{})
}

func (n *fakeNode) becomeLeader(term uint64) {
	n.update(func(r *healthcheck.Report) {
		r.Role, r.Term, r.Primary, r.Replica, r.Following, r.Ready = healthcheck.RoleLeader, term, true, false, false, true
	})
}

func (n *fakeNode) becomeFollower(term uint64) {
	n.update(func(r *healthcheck.Report) {
		r.Role, r.Term, r.Primary, r.Replica, r.Following, r.Ready = healthcheck.RoleFollower, term, false, true, true, true
	})
}

// withLock calls f with n.mu held.
func (n *fakeNode) withLock(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

// setHandler sets the handler for the HTTP port. If h is nil, the node responds with its id.
func (n *fakeNode) setHandler(h fasthttp.RequestHandler) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.handler = h
}

func (n *fakeNode) serve(ctx *fasthttp.RequestCtx) {
	if n.blocked.Load() {
		n.closeConn(ctx)
		return
	}
	isPortCheck := string(ctx.Path()) == healthcheck.PathPrimary && string(ctx.UserAgent()) == "dengine-lb"
	if isPortCheck {
		return
	}
	if string(ctx.Path()) == "/dengine/mux" && n.tryUpgrade(ctx) {
		return
	}

	n.hits.Add(1)
	ctx.SetUserValue("node", n)
	if !ctx.IsGet() && !ctx.IsHead() {
		n.writes.Add(1)
	}

	n.mu.Lock()
	h := n.handler
	n.mu.Unlock()
	ctx.Response.Header.Set("Dengine-Node", n.id)
	if h != nil {
		h(ctx)
		return
	}
	ctx.SetBodyString(n.id)
}

// tryUpgrade upgrades the connection to a mux if requested, and reports whether it did.
func (n *fakeNode) tryUpgrade(ctx *fasthttp.RequestCtx) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.noMux || string(ctx.Request.Header.Peek("Upgrade")) != protocol.Mux {
		return false
	}

	ctx.SetStatusCode(101)
	ctx.Response.Header.Set("Connection", "Upgrade")
	ctx.Response.Header.Set("Upgrade", protocol.Mux)
	ctx.Hijack(func(c net.Conn) {
		conn := c.(interface{ UnsafeConn() net.Conn }).UnsafeConn() // Close is a no-op on the hijacked wrapper
		n.mu.Lock()
		n.muxes++
		n.mu.Unlock()
		n.serveMux(conn)
	})
	return true
}

// serveMux handles each muxed request in a separate goroutine so that tests can delay requests
// individually.
func (n *fakeNode) serveMux(c net.Conn) {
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

// serveFrame handles one muxed request and returns the serialised response.
func (n *fakeNode) serveFrame(conn net.Conn, request []byte) []byte {
	var ctx fasthttp.RequestCtx
	ctx.Init2(conn, nopLogger{}, false)
	ctx.Request.Header.DisableNormalizing()
	if err := ctx.Request.Read(bufio.NewReaderSize(bytes.NewReader(request), len(request))); err != nil {
		panic(err) // the balancer should never send an invalid request
	}

	ctx.SetUserValue(muxConnKey, conn)
	n.serve(&ctx)
	b := new(bytes.Buffer)
	_, _ = ctx.Response.WriteTo(b) // writing to a bytes.Buffer cannot fail
	return b.Bytes()
}

// muxConnKey is the user value key under which a muxed request's connection is stored.
const muxConnKey = "muxed"

func isMuxed(ctx *fasthttp.RequestCtx) bool { return ctx.UserValue(muxConnKey) != nil }

// closeConn closes the request's connection. For a mux, this aborts every request on it.
func (n *fakeNode) closeConn(ctx *fasthttp.RequestCtx) { _ = ctx.Conn().Close() }

// startNode starts a fake node as a follower in term 1.
func startNode(t testing.TB, id string) *fakeNode {
	t.Helper()
	n := &fakeNode{id: id, changed: make(chan struct{})}
	n.report.ID = id
	n.becomeFollower(1)

	done := make(chan struct{})
	h := &healthcheck.Handler{Source: n, Done: done}
	n.health = startServer(t, &fasthttp.Server{Handler: h.Serve, NoDefaultServerHeader: true}, func() { close(done) })
	n.server = &fasthttp.Server{Handler: n.serve, NoDefaultServerHeader: true, DisableHeaderNamesNormalizing: true}
	n.http = startServer(t, n.server, nil)
	return n
}
