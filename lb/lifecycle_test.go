package lb_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// waitForExit waits for Run to return, which should take no longer than the drain timeout.
func (bal *testBalancer) waitForExit(t testing.TB) {
	t.Helper()
	select {
	case <-bal.done:
	case <-time.After(waitTimeout):
		t.Fatal("timed out waiting for Run to return")
	}
}

func TestReloadSucceedsWhileDraining(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	cfg := config(n)
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	if resp := do(t, client(t), "POST", "http://"+bal.AdminAddr()+"/drain", ""); resp.status != 202 {
		t.Fatalf("POST /drain: got %+v, want status 202", resp)
	}
	cfg.Limits.IdleTimeout++
	if err := bal.Reload(cfg); err != nil {
		t.Fatal(err)
	}

	bal.stop()
	bal.waitForExit(t)
	if bal.err != nil {
		t.Errorf("Run() = %v, want nil", bal.err)
	}
}

// Run must return even if its context is cancelled before it starts serving.
func TestRunReturnsWhenCancelledImmediately(t *testing.T) {
	t.Parallel()
	cfg := config()
	cfg.Backends = []lb.Backend{{HTTP: "127.0.0.1:1"}}

	for i := range 20 {
		b, err := lb.New(cfg, nopLogger{}.zap())
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(context.Background())
		if i%2 == 0 {
			stop()
		}

		bal := &testBalancer{Balancer: b, done: make(chan struct{})}
		go func() { defer close(bal.done); bal.err = b.Run(ctx) }()
		stop()
		bal.waitForExit(t)
	}
}

// The drain timeout also applies to requests on backends that were removed by a reload.
func TestDrainAbortsRequestsOnRemovedBackends(t *testing.T) {
	t.Parallel()
	kept, removed := startNode(t, "n1"), startNode(t, "n2")
	hang := make(chan struct{})
	t.Cleanup(func() { close(hang) })
	removed.setHandler(func(*fasthttp.RequestCtx) { <-hang })
	cfg := config(removed)
	cfg.DrainTimeout = 200 * time.Millisecond
	cfg.BackendTimeout = 3 * waitTimeout // ensure that the drain timeout fires first
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "")

	hung := doAsync(client(t), "GET", bal.url("/a"), "")
	eventually(t, "the read to arrive", func() bool { return removed.hits.Load() == 1 })

	cfg.Backends = config(kept).Backends
	if err := bal.Reload(cfg); err != nil {
		t.Fatal(err)
	}
	bal.stop()
	bal.waitForExit(t)

	if !errors.Is(bal.err, lb.ErrDrain) {
		t.Errorf("Run() = %v, want ErrDrain", bal.err)
	}
	await(t, hung)
}

func TestConfigCanBeReloadedBeforeBalancerStarts(t *testing.T) {
	t.Parallel()
	n1, n2 := startNode(t, "n1"), startNode(t, "n2")
	n2.becomeLeader(1)
	b, err := lb.New(config(n1), nopLogger{}.zap())
	if err != nil {
		t.Fatal(err)
	}

	if err := b.Reload(config(n2)); err != nil {
		t.Fatal(err)
	}
	bal := runBalancer(t, b)
	bal.waitForView(t, 1, "n2")
}

func TestReloadFailsAfterShutdown(t *testing.T) {
	t.Parallel()
	cfg := config(startNode(t, "n1"))
	bal := startBalancer(t, cfg)
	bal.stop()
	bal.waitForExit(t)

	closed, err := lb.New(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := closed.Close(); err != nil {
		t.Fatal(err)
	}

	for _, b := range []*lb.Balancer{bal.Balancer, closed} {
		if err := b.Reload(cfg); err == nil || !strings.Contains(err.Error(), "has shut down") {
			t.Errorf("Reload after shutdown = %v, want a \"has shut down\" error", err)
		}
	}
}

// Streams and tunnels must count as in flight, because operators wait for that count to reach zero
// during a drain.
func TestOpenStreamsCountAsRequestsInFlight(t *testing.T) {
	t.Parallel()
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		req, _, err := readRequest(r)
		if err != nil {
			return
		}

		resp := "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"
		if req.Header.Get("Upgrade") != "" {
			resp = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\nhello"
		}
		_, _ = io.WriteString(c, resp)
		_, _ = io.Copy(io.Discard, r)
	})

	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)

	var conns []net.Conn
	for _, request := range []string{
		"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
		"GET / HTTP/1.0\r\nHost: x\r\n\r\n",
		"GET / HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
	} {
		c := dial(t, bal.Addr())
		write(t, c, request)
		r := bufio.NewReader(c)
		for got := ""; !strings.Contains(got, "hello"); {
			b, err := r.ReadByte()
			if err != nil {
				t.Fatalf("request %q: reading the response failed with %v after %q, want \"hello\"", request, err, got)
			}
			got += string(b)
		}

		conns = append(conns, c)
		if n := bal.Status().Requests.InFlight; n != int64(len(conns)) {
			t.Errorf("after sending %q, %d requests are in flight, want %d", request, n, len(conns))
		}
	}

	for _, c := range conns {
		_ = c.Close()
	}
	eventually(t, "all requests to finish", func() bool { return bal.Status().Requests.InFlight == 0 })
	if s := bal.Status(); s.Requests.Reads != 3 {
		t.Errorf("reads counted by the balancer = %d, want 3", s.Requests.Reads)
	}
}

// A client that half-closes its connection is treated as disconnected, but it can still read the
// response, so the outcome must be accurate.
func TestHalfClosedClientLearnsThatWriteWasNotApplied(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	path := filepath.Join(t.TempDir(), "access.log")
	cfg := config(n)
	cfg.AccessLog = path
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "")

	c := dial(t, bal.Addr())
	write(t, c, "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the write to be held", func() bool { return bal.Status().Held.Now == 1 })
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}

	got, err := io.ReadAll(c)
	if err != nil {
		t.Fatalf("reading the response: %v", err)
	}
	wantPrefix(t, "response", string(got), "HTTP/1.1 503")
	wantContains(t, "response", string(got), `"client_left"`, "Dengine-Outcome: not-applied")

	eventually(t, "the disconnect to be logged", func() bool {
		b, err := os.ReadFile(path)
		return err == nil && strings.Contains(string(b), `"status":499`)
	})
}

// A client that half-closes after its request was forwarded must also get an accurate error, not
// one that calls the request invalid.
func TestErrorCodeIsAccurateWhenClientHalfCloses(t *testing.T) {
	t.Parallel()
	addr, arrived, release := blockingBackend(t)
	defer close(release)
	bal := startServiceBalancer(t, addr, nil)

	for request, want := range map[string]string{
		"GET /held HTTP/1.1\r\nHost: x\r\n\r\n": "client_left",
		plainPost("/held"):                      "outcome_unknown",
	} {
		c := dial(t, bal.Addr())
		write(t, c, request)
		<-arrived
		if err := c.(*net.TCPConn).CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if r := readResponse(t, bufio.NewReader(c), "GET"); r.code() != want {
			t.Errorf("request %q followed by a half-close: got %+v, want error code %s", request, r, want)
		}
	}
}
