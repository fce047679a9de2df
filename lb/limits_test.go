package lb_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// wantOverloaded checks that r is a retryable "overloaded" error containing message.
func wantOverloaded(t testing.TB, r response, message string) {
	t.Helper()
	wantError(t, r, 503, "overloaded")
	wantBodyContains(t, r, message)
	wantHeader(t, r, "Retry-After", "1")
	wantOutcome(t, r, "not-applied")
}

// Buffered request bodies share one memory budget. Once it is exhausted, bodies are streamed
// instead.
func TestBufferedRequestBodiesStayWithinMemoryLimit(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	cfg := config(n)
	lb.Tune(&cfg).Limits.MemoryBytes = 1 << 20
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	var peak atomic.Int64
	n.setHandler(func(*fasthttp.RequestCtx) { peak.Store(max(peak.Load(), bal.Status().Requests.BufferedBytes)) })
	c := client(t)
	body := strings.Repeat("x", 600<<10)

	slow := dial(t, bal.Addr())
	write(t, slow, fmt.Sprintf("PUT /kv/slow HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(body), body[1:]))
	eventually(t, "the slow request to be buffered", func() bool { return bal.Status().Requests.BufferedBytes >= int64(len(body)) })

	if r := do(t, c, "PUT", bal.url("/kv/a"), body); r.status != 200 {
		t.Errorf("large write while the buffer memory is in use: got %+v, want status 200", r)
	}
	if got := peak.Load(); got < int64(len(body)) || got > int64(lb.Tune(&cfg).Limits.MemoryBytes) {
		t.Errorf("peak buffered bytes = %d, want between %d and %d", got, len(body), lb.Tune(&cfg).Limits.MemoryBytes)
	}
	if r := do(t, c, "PUT", bal.url("/kv/a"), "short"); r.status != 200 {
		t.Errorf("small write while the buffer memory is in use: got %+v, want status 200", r)
	}

	write(t, slow, "x")
	if b, err := bufio.NewReader(slow).ReadString('\n'); err != nil || !strings.Contains(b, "200") {
		t.Errorf("the slow request: got %q, %v, want 200", b, err)
	}
	eventually(t, "the memory to be free", func() bool { return bal.Status().Requests.BufferedBytes == 0 })
}

func TestWriteFailsWhenAllConnectionsStayBusy(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	hang := make(chan struct{})
	t.Cleanup(func() { close(hang) })
	n.setHandler(func(*fasthttp.RequestCtx) { <-hang })
	cfg := config(n)
	cfg.BackendConns = 1
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	doAsync(client(t), "PUT", bal.url("/kv/a"), "x")
	eventually(t, "the connection to be in use", func() bool { return n.hits.Load() == 1 })

	// Shorten the timeouts now, so that they apply only to the second request.
	cfg.HoldTimeout, cfg.ConnectTimeout = 3*time.Second, 50*time.Millisecond
	if err := bal.Reload(sameListeners(bal, cfg)); err != nil {
		t.Fatal(err)
	}
	wantOverloaded(t, do(t, client(t), "PUT", bal.url("/kv/b"), "x"), "connections to the backend")
	if s := bal.Status(); s.Held.Total != 1 {
		t.Errorf("%d requests were queued in total, want 1", s.Held.Total)
	}
}

// Streamed uploads may use at most half of a backend's connections. Additional uploads wait, while
// small requests are still served.
func TestUploadsUseAtMostHalfOfConnections(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	cfg := config(n)
	cfg.BackendConns, lb.Tune(&cfg).MaxBufferedBody = 4, 10
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")
	c := client(t)

	var uploads []net.Conn
	for range 2 {
		up := dial(t, bal.Addr())
		write(t, up, "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n"+strings.Repeat("x", 9000))
		uploads = append(uploads, up)
	}
	eventually(t, "both uploads to start", func() bool { return bal.Status().Backends[0].Connections == 2 })

	third := doAsync(client(t), "PUT", bal.url("/kv/b"), strings.Repeat("x", 100))
	eventually(t, "the third upload to wait", func() bool { return bal.Status().Held.Now == 1 })
	for _, method := range []string{"PUT", "GET"} {
		if resp := do(t, c, method, bal.url("/kv/b"), ""); resp.status != 200 {
			t.Errorf("%s during the uploads: got %+v, want status 200", method, resp)
		}
	}

	short := cfg
	short.HoldTimeout = 50 * time.Millisecond
	if err := bal.Reload(sameListeners(bal, short)); err != nil {
		t.Fatal(err)
	}
	wantOverloaded(t, do(t, c, "PUT", bal.url("/kv/b"), strings.Repeat("x", 100)), "uploads")
	if err := bal.Reload(sameListeners(bal, cfg)); err != nil {
		t.Fatal(err)
	}

	_ = uploads[0].Close()
	if resp := await(t, third); resp.status != 200 {
		t.Errorf("upload that waited for a connection: got %+v, want status 200", resp)
	}
	for range 5 {
		if resp := do(t, c, "PUT", bal.url("/kv/b"), strings.Repeat("x", 100)); resp.status != 200 {
			t.Errorf("upload after a connection was freed: got %+v, want status 200", resp)
		}
	}
}

// One client's slow downloads can occupy every backend connection. When another client needs a
// connection, one of the downloads is aborted.
func TestSlowDownloadIsAbortedToFreeAConnection(t *testing.T) {
	t.Parallel()
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			req, _, err := readRequest(r)
			if err != nil {
				return
			}
			if req.URL.Path != "/film" {
				_, _ = io.WriteString(c, okResponse)
				continue
			}
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n")
			_, _ = io.CopyN(c, zeroReader{}, 1e9) // returns when the connection closes
			return
		}
	})

	cfg := serviceConfig(t, addr)
	cfg.BackendConns, cfg.TrustedProxies = 4, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	lb.Tune(&cfg).Limits.WriteTimeout = time.Hour // keep the stalled downloads from timing out
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, addr)

	for range 4 {
		write(t, dial(t, bal.Addr()), "GET /film HTTP/1.1\r\nHost: x\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n")
	}
	eventually(t, "the downloads to start", func() bool { return bal.Status().Backends[0].Connections == 4 })

	own := doAsync(client(t), "GET", bal.url("/"), "", "X-Forwarded-For", "10.0.0.1")
	eventually(t, "the downloading client's next request to wait", func() bool { return bal.Status().Requests.InFlight == 5 })
	if r := do(t, client(t), "GET", bal.url("/"), "", "X-Forwarded-For", "10.0.0.1, 10.0.0.2"); r.status != 200 {
		t.Errorf("request from a second client during the downloads: got %+v, want status 200", r)
	}
	if r := await(t, own); r.status != 200 {
		t.Errorf("extra request from the client that is downloading: got %+v, want status 200", r)
	}

	eventually(t, "the small requests to finish", func() bool { return bal.Status().Requests.InFlight <= 3 })
	if n := bal.Status().Requests.InFlight; n != 3 {
		t.Errorf("%d of 4 downloads are still running, want 3", n)
	}
}

// Behind a trusted proxy, per-client limits use the address that the proxy reports. Addresses
// supplied by the client itself are ignored.
func TestPerClientLimitsApplyBehindProxy(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	cfg := config(nodes...)
	lb.Tune(&cfg).MaxHeldRequests, cfg.TrustedProxies = 4, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 3, "")

	var held []<-chan response
	hold := func(from string) {
		t.Helper()
		held = append(held, doAsync(client(t), "PUT", bal.url("/kv/a"), "x", "X-Forwarded-For", from))
		eventually(t, "the write to be held", func() bool { return bal.Status().Held.Now == int64(len(held)) })
	}

	for _, from := range []string{"10.0.0.1", "10.0.0.1:4711", "10.0.0.3, 10.0.0.1, 127.0.0.5"} {
		hold(from)
	}
	wantOverloaded(t, do(t, client(t), "PUT", bal.url("/kv/a"), "x", "X-Forwarded-For", "10.0.0.4, 10.0.0.1"),
		"too many requests are waiting")
	hold("10.0.0.2")

	nodes[2].becomeLeader(2)
	for _, ch := range held {
		if resp := await(t, ch); resp.status != 200 {
			t.Errorf("write that waited for a leader: got %+v, want status 200", resp)
		}
	}
}

// A client that gives up on a held write is told why the leader was rejecting it.
func TestHalfClosedClientLearnsWhyWriteWasRejected(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	n.setHandler(func(ctx *fasthttp.RequestCtx) { writeError(ctx, 503, "table_full", "not-applied") })
	cfg := config(n)
	cfg.HoldTimeout = waitTimeout
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	c := dial(t, bal.Addr())
	write(t, c, "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the retry backoff to grow", func() bool { return n.writes.Load() >= 10 && bal.Status().Held.Now == 1 })
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}

	r := readResponse(t, bufio.NewReader(c), "PUT")
	wantCode(t, r, "table_full")
	wantOutcome(t, r, "not-applied")
}

// When an overloaded leader rejects a write, the balancer retries with backoff and eventually
// relays the leader's error.
func TestRetriesBackOffWhenLeaderIsOverloaded(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	n.setHandler(func(ctx *fasthttp.RequestCtx) {
		ctx.SetStatusCode(503)
		ctx.Response.Header.Set("Dengine-Outcome", "not-applied")
		// This response is relayed as is if the hold timeout expires during an attempt.
		ctx.Response.Header.Set("Retry-After", "1")
		ctx.SetBodyString(`{"error":"table_full","message":"delete something"}`)
	})

	cfg := config(n)
	cfg.HoldTimeout = 1500 * time.Millisecond
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	resp := do(t, client(t), "PUT", bal.url("/kv/a"), "x")
	wantError(t, resp, 503, "table_full")
	wantBodyContains(t, resp, "delete something")
	wantOutcome(t, resp, "not-applied")
	wantRetryAfter(t, resp)
	if n := n.writes.Load(); n < 2 || n > 15 {
		t.Errorf("write to an overloaded leader: got %d attempts, want 2 to 15", n)
	}
	if s := bal.Status(); s.Held.Total != 1 {
		t.Errorf("%d requests were queued in total, want 1", s.Held.Total)
	}
}

func TestBackendMayRespondBeforeReadingBody(t *testing.T) {
	t.Parallel()
	done := make(chan struct{})
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			line, err := r.ReadString('\n')
			if err != nil {
				return
			}
			if line == "\r\n" {
				break
			}
		}
		_, _ = io.WriteString(c, "HTTP/1.1 413 Content Too Large\r\nConnection: close\r\nContent-Length: 3\r\n\r\nbig")
		<-done
	})

	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)
	defer close(done)

	for name, size := range map[string]int{"buffered": 7 << 20, "streamed": 30 << 20} {
		t.Run(name, func(t *testing.T) {
			conn := dial(t, bal.Addr())
			go func() { // exits when the connection closes
				_, _ = fmt.Fprintf(conn, "PUT /a HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n", size)
				_, _ = io.CopyN(conn, zeroReader{}, int64(size))
			}()
			line, err := bufio.NewReader(conn).ReadString('\n')
			if err != nil || !strings.HasPrefix(line, "HTTP/1.1 413") {
				t.Errorf("upload that the backend rejects without reading: got %q, %v, want 413", line, err)
			}
		})
	}
}

// If a backend rejects a request without reading the whole body, the connection must be closed.
// Otherwise, the backend would read the next request as part of that body.
func TestBackendConnectionIsClosedAfterRejectedUpload(t *testing.T) {
	t.Parallel()
	refused := make(chan struct{})
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		if req.Method == http.MethodGet {
			_, _ = io.WriteString(c, okResponse)
			return
		}

		_, _ = io.WriteString(c, "HTTP/1.1 503 Service Unavailable\r\nDengine-Node: n1\r\n"+
			"Dengine-Outcome: not-applied\r\nContent-Length: 22\r\n\r\n"+`{"error":"overloaded"}`)
		<-refused
		for {
			line, err := r.ReadSlice('\n')
			if strings.Contains(string(line), "GET /next") {
				_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nthe rest")
			}
			if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
				return
			}
		}
	})

	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)

	conn := dial(t, bal.Addr())
	go func() { // exits when the connection closes
		_, _ = fmt.Fprintf(conn, "PUT /a HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n", 30<<20)
		_, _ = io.CopyN(conn, zeroReader{}, 30<<20)
	}()
	if line, err := bufio.NewReader(conn).ReadString('\n'); err != nil || !strings.HasPrefix(line, "HTTP/1.1 503") {
		t.Fatalf("upload that the backend rejects midway: got %q, %v, want 503", line, err)
	}

	close(refused)
	if r := do(t, client(t), "GET", bal.url("/next"), ""); r.status != 200 || r.body != "ok" {
		t.Errorf("the next request got %d %q, want 200 with body ok", r.status, r.body)
	}
}

type zeroReader struct{}

func (zeroReader) Read(buf []byte) (int, error) { return len(buf), nil }

// A write that is waiting for a backend connection is dropped if its client disconnects.
func TestWriteStopsWaitingForBackendIfClientDisconnects(t *testing.T) {
	t.Parallel()
	addr, arrived, release := blockingBackend(t)
	bal := startServiceBalancer(t, addr, func(cfg *lb.Config) {
		cfg.BackendConns = 1
		cfg.ConnectTimeout = waitTimeout // keep the write out of the hold queue, which has its own disconnect check
		cfg.HoldTimeout = waitTimeout
	})

	first := doAsync(client(t), "GET", bal.url("/held"), "")
	<-arrived

	c := dial(t, bal.Addr())
	write(t, c, plainPost("/"))
	eventually(t, "the write to wait", func() bool { return bal.Status().Requests.InFlight == 2 })
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}

	time.AfterFunc(150*time.Millisecond, func() { close(release) }) // shorter waits skip the disconnect check
	r := readResponse(t, bufio.NewReader(c), "POST")
	wantCode(t, r, "client_left")
	wantOutcome(t, r, "not-applied")
	await(t, first)
}
