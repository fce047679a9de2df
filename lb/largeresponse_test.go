package lb_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

const buffered = protocol.HeaderBuffered + ": true\r\n"

// numberedBody returns size bytes in which a misplaced part would be noticed.
func numberedBody(size int) string {
	var b strings.Builder
	for i := 0; b.Len() < size; i++ {
		fmt.Fprintf(&b, "%d ", i)
	}
	return b.String()[:size]
}

// responseHead returns the headers of a 200 response. extra holds any additional header lines.
func responseHead(length int, extra string) string {
	return fmt.Sprintf("HTTP/1.1 200 OK\r\nDengine-Node: n\r\nContent-Length: %d\r\n%s\r\n", length, extra)
}

// rawNodesConfig returns a configuration with two nodes that have routes. It calls respond for each
// client request, with the number of such requests so far.
func rawNodesConfig(t *testing.T, respond func(c net.Conn, attempt int64)) lb.Config {
	t.Helper()
	return rawConfig(t, startNodes(t)[:2], new(atomic.Bool), respond)
}

// rawConfig is like rawNodesConfig but uses the given nodes, which ignore probes while congested is set.
func rawConfig(t *testing.T, nodes []*fakeNode, congested *atomic.Bool, respond func(c net.Conn, attempt int64)) lb.Config {
	t.Helper()
	var attempts atomic.Int64
	for _, n := range nodes {
		n.update(func(r *healthcheck.Report) { r.Routes = true })
	}

	cfg := config(nodes...)
	lb.Tune(&cfg).MuxThreshold = 0
	for i := range cfg.Backends {
		cfg.Backends[i].HTTP = rawBackend(t, func(c net.Conn, r *bufio.Reader) {
			for {
				req, _, err := readRequest(r)
				if err != nil {
					return
				}
				switch {
				case req.UserAgent() != "dengine-lb":
					respond(c, attempts.Add(1))
				case !congested.Load():
					_, _ = io.WriteString(c, okResponse)
				}
			}
		})
	}
	return cfg
}

func TestReadIsRetriedIfNodeFailsDuringResponse(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		path, header string
		size         int
	}{
		"large value":                 {"/kv/a", "", 1<<20 + 13},
		"whole number of chunks":      {"/kv/a", "", 1 << 20},
		"small response from a route": {"/report", buffered, 60_000},
		"large response from a route": {"/report", buffered, 1<<20 + 13},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			body := numberedBody(tt.size)
			cfg := rawNodesConfig(t, func(c net.Conn, attempt int64) {
				_, _ = io.WriteString(c, responseHead(len(body), tt.header))
				if attempt > 1 {
					_, _ = io.WriteString(c, body)
					return
				}
				_, _ = io.WriteString(c, strings.Repeat("x", len(body)/2))
				<-time.After(200 * time.Millisecond) // longer than the wait for a streamed body
				_ = c.Close()
			})
			bal := startBalancer(t, cfg)
			bal.waitForView(t, 2, "")

			resp := do(t, client(t), "GET", bal.url(tt.path), "")
			wantEqual(t, "body is intact", resp.body == body, true)
			wantHeader(t, resp, protocol.HeaderBuffered, "")
			eventually(t, "the memory to be released", func() bool { return bal.Status().Requests.BufferedBytes == 0 })
		})
	}
}

func TestSlowLargeResponseDoesNotTimeOut(t *testing.T) {
	t.Parallel()
	const parts = 40
	part := strings.Repeat("x", 2000)
	cfg := rawNodesConfig(t, func(c net.Conn, _ int64) {
		_, _ = io.WriteString(c, responseHead(parts*len(part), ""))
		for range parts {
			<-time.After(75 * time.Millisecond)
			_, _ = io.WriteString(c, part)
		}
	})
	cfg.BackendTimeout = 2 * time.Second
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 2, "")

	resp := do(t, client(t), "GET", bal.url("/kv/a"), "")
	wantStatus(t, resp, 200)
	wantEqual(t, "body length", len(resp.body), parts*len(part))
}

// On a congested link, the node's checks fail and one response can stall while another is arriving.
func TestResponsesStayOnANodeThatIsStillSending(t *testing.T) {
	t.Parallel()
	const parts = 60
	part := strings.Repeat("x", 2000)
	nodes := startNodes(t)[:2]
	makeUnready(nodes[1])

	var started atomic.Int64
	var congested atomic.Bool
	finish := newGate(t)
	cfg := rawConfig(t, nodes, &congested, func(c net.Conn, attempt int64) {
		_, _ = io.WriteString(c, responseHead(parts*len(part), "")+part)
		started.Add(1)
		if attempt == 1 {
			finish.wait()
		}
		for range parts - 1 {
			if attempt == 2 {
				<-time.After(50 * time.Millisecond)
			}
			_, _ = io.WriteString(c, part)
		}
	})
	lb.Tune(&cfg).ReadAttemptTimeout = time.Second
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "")

	stalled := doAsync(client(t), "GET", bal.url("/kv/a"), "")
	eventually(t, "the first response to start", func() bool { return started.Load() == 1 })
	slow := doAsync(client(t), "GET", bal.url("/kv/b"), "")
	eventually(t, "the second response to start", func() bool { return started.Load() == 2 })
	congested.Store(true)
	nodes[1].becomeLeader(3)
	makeUnready(nodes[0])

	wantStatus(t, await(t, slow), 200)
	finish.release()
	wantStatus(t, await(t, stalled), 200)
	wantEqual(t, "read failovers", bal.Status().Requests.ReadFailovers, 0)
}

// A route's streamed output is forwarded as it arrives, even if the handler declares its length.
func TestStreamedRouteIsNotBuffered(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1000, 1 << 20} {
		cfg := rawNodesConfig(t, func(c net.Conn, _ int64) { _, _ = io.WriteString(c, responseHead(size, "")+"first") })
		cfg.DrainTimeout = time.Millisecond
		bal := startBalancer(t, cfg)
		bal.waitForView(t, 2, "")

		resp, err := client(t).Get(bal.url("/download"))
		if err != nil {
			t.Fatal(err)
		}
		mustRead(t, resp.Body, "first")
		_ = resp.Body.Close()
	}
}

// Responses that nobody reads must leave enough memory to buffer a write. Once their share is used up,
// further responses are streamed.
func TestUnreadResponsesLeaveMemoryForWrites(t *testing.T) {
	t.Parallel()
	const size, limit, stalled = 8 << 20, 64 << 20, 8 // the size exceeds any socket buffer
	body := []byte(numberedBody(size))
	dc := startDedupCluster(t)
	for _, n := range dc.nodes {
		dc.setReadHandler(n, func(ctx *fasthttp.RequestCtx) { ctx.Response.SetBodyRaw(body) })
	}
	cfg := slowReadConfig(dc.nodes...)
	lb.Tune(&cfg).Limits.MemoryBytes = limit
	lb.Tune(&cfg).Limits.WriteTimeout = waitTimeout
	bal := dc.startBalancer(t, cfg)

	var conns []net.Conn
	for range stalled {
		c := dial(t, bal.Addr())
		write(t, c, "GET /kv/a HTTP/1.1\r\nHost: x\r\n\r\n")
		mustRead(t, c, "HTTP/1.1 200")
		conns = append(conns, c)
	}
	const share = limit / 2 * 3 / 4
	wantEqual(t, "buffered bytes", bal.Status().Requests.BufferedBytes, share)

	c := client(t)
	wantEqual(t, "streamed body is intact", do(t, c, "GET", bal.url("/kv/a"), "").body == string(body), true)

	dc.setFault(dc.nodes[0], fault{after: func(ctx *fasthttp.RequestCtx) bool {
		dc.elect(dc.nodes[1], 3)
		return hangUp(ctx)
	}})
	wantStatus(t, do(t, c, "PUT", bal.url("/kv/b"), strings.Repeat("x", 1<<20)), 200)
	dc.checkExecutedOnce(t, "/kv/b", 2)

	// The share is available again once the clients have left.
	for _, c := range conns {
		_ = c.Close()
	}
	eventually(t, "the requests to finish", func() bool {
		requests := bal.Status().Requests
		return requests.InFlight == 0 && requests.BufferedBytes == 0
	})
	last := dial(t, bal.Addr())
	write(t, last, "GET /kv/a HTTP/1.1\r\nHost: x\r\n\r\n")
	mustRead(t, last, "HTTP/1.1 200")
	wantEqual(t, "buffered bytes for a later response", bal.Status().Requests.BufferedBytes, size)
}
