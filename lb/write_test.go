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

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

// startNodes starts three followers named n1, n2 and n3.
func cluster(t testing.TB) []*node {
	t.Helper()
	return []*node{startNode(t, "n1"), startNode(t, "n2"), startNode(t, "n3")}
}

func TestWritesGoToTheLeaderReadsToAll(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	nodes[1].lead(2)
	p := start(t, config(nodes...))
	p.settled(t, 3, "n2")
	c := client(t)

	for _, method := range []string{"POST", "PUT", "PATCH", "DELETE", "PROPFIND"} {
		if r := do(t, c, method, p.url("/kv/a"), "x"); r.status != 200 || r.body != "n2" {
			t.Errorf("%s: got %d %q, want 200 from the leader n2", method, r.status, r.body)
		}
	}

	for _, request := range []string{"GET /kv/a", "HEAD /kv/a", "OPTIONS /kv/a", "GET /kv/a?consistency=linearizable"} {
		method, path, _ := strings.Cut(request, " ")
		seen := map[string]bool{}
		for range 6 {
			seen[do(t, c, method, p.url(path), "").header.Get("Dengine-Node")] = true
		}
		if len(seen) != 3 {
			t.Errorf("%s: served by %v, want all three nodes", request, seen)
		}
	}
}

func TestHigherTermLeads(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	nodes[0].lead(4)
	nodes[2].lead(5)
	p := start(t, config(nodes...))
	p.settled(t, 2, "n3") // n1 is not a reader, because a deposed leader's data may be stale
	if r := do(t, client(t), "PUT", p.url("/kv/a"), "x"); r.body != "n3" {
		t.Errorf("the write went to %q, want n3", r.body)
	}
}

// A hung leader keeps claiming leadership, so it must be ignored even after its successor steps
// down.
func TestLeaderOfAnOlderTermGetsNoWrites(t *testing.T) {
	t.Parallel()
	nodes := []*node{startNode(t, "n1"), startNode(t, "n2")}
	nodes[0].lead(4)
	cfg := config(nodes...)
	cfg.HoldTimeout = 200 * time.Millisecond
	p := start(t, cfg)
	p.settled(t, 2, "n1")

	nodes[1].lead(5)
	p.settled(t, 1, "n2")
	nodes[1].follow(5)
	p.settled(t, 1, "")

	wantError(t, do(t, client(t), "PUT", p.url("/kv/a"), "x"), 503, "no_leader")
	if n := nodes[0].writes.Load(); n != 0 {
		t.Errorf("the leader of term 4 got %d writes, want 0", n)
	}
}

func TestHeldWriteGoesOutWithTheNewLeader(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	p := start(t, config(nodes...))
	p.settled(t, 3, "")

	answer := async(client(t), "PUT", p.url("/kv/a"), "x")
	eventually(t, "the write to be held", func() bool { return p.Status().Held.Now == 1 })
	nodes[1].lead(2)
	if r := await(t, answer); r.status != 200 || r.body != "n2" {
		t.Fatalf("held write: got %d %q, want 200 from n2", r.status, r.body)
	}

	stats := p.Status().Held
	wantEqual(t, "Held.Total", stats.Total, 1)
	wantEqual(t, "Held.Now", stats.Now, 0)
	wantEqual(t, "Held.Bytes", stats.Bytes, 0)
}

func TestHeldWriteOfAClientThatLeftIsNotSent(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	p := start(t, config(nodes...))
	p.settled(t, 3, "")

	for name, leave := range map[string]func(net.Conn){
		"closed": func(c net.Conn) { _ = c.Close() },
		// The pipelined request leaves unread data on the socket.
		"pipelined": func(c net.Conn) { write(t, c, "GET / HTTP/1.1\r\nHost: x\r\n\r\n"); _ = c.Close() },
	} {
		dropped := p.Status().Held.Dropped
		conn := dial(t, p.Addr())
		write(t, conn, "PUT /kv/"+name+" HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
		eventually(t, "the write to be held", func() bool { return p.Status().Held.Now == 1 })
		leave(conn)
		eventually(t, "the write to be dropped", func() bool { return p.Status().Held.Dropped == dropped+1 })
	}

	// Disconnect just as a leader is elected. The balancer has to check the client again before
	// sending the write.
	conn := dial(t, p.Addr())
	write(t, conn, "PUT /kv/last HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the write to be held", func() bool { return p.Status().Held.Now == 1 })
	_ = conn.Close()
	nodes[0].lead(2)
	eventually(t, "the write to be dropped", func() bool { return p.Status().Held.Dropped == 3 })

	if r := do(t, client(t), "PUT", p.url("/kv/b"), "x"); r.body != "n1" {
		t.Fatalf("next write: got %q, want n1", r.body)
	}
	if n := nodes[0].writes.Load(); n != 1 {
		t.Errorf("the leader received %d writes, want 1 (abandoned writes must be dropped)", n)
	}
}

func TestHoldEndsIn503(t *testing.T) {
	t.Parallel()
	cfg := config(cluster(t)...)
	cfg.HoldTimeout = 150 * time.Millisecond
	p := start(t, cfg)
	p.settled(t, 3, "")

	r := do(t, client(t), "PUT", p.url("/kv/a"), "x")
	wantError(t, r, 503, "no_leader")
	wantHeader(t, r, "Retry-After", "1")
	wantOutcome(t, r, "not-applied")
}

// Time spent receiving the body does not count towards the hold timeout.
func TestHoldTimeBeginsAfterTheBody(t *testing.T) {
	t.Parallel()
	cfg := config(cluster(t)...)
	cfg.HoldTimeout = 150 * time.Millisecond
	p := start(t, cfg)
	p.settled(t, 3, "")

	c := dial(t, p.Addr())
	const size = 100_000
	write(t, c, fmt.Sprintf("PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n", size))
	write(t, c, strings.Repeat("x", size-1))
	<-time.After(cfg.HoldTimeout) // simulate a slow client
	completed := time.Now()
	write(t, c, "x")

	r := readResponse(t, bufio.NewReader(c), "PUT")
	wantAtLeast(t, "time held", time.Since(completed), cfg.HoldTimeout)
	wantCode(t, r, "no_leader")
}

func TestHoldBudget(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]struct{ requests, bytes int }{
		"requests": {1, 1 << 20},
		"bytes":    {10, 400},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := cluster(t)
			cfg := config(nodes...)
			lb.Tune(&cfg).HoldRequests, lb.Tune(&cfg).HoldBytes = limit.requests, limit.bytes
			p := start(t, cfg)
			p.settled(t, 3, "")

			first := async(client(t), "PUT", p.url("/kv/a"), "x")
			eventually(t, "the write to be held", func() bool { return p.Status().Held.Now == 1 })
			r := do(t, client(t), "PUT", p.url("/kv/b"), strings.Repeat("x", 200))
			wantError(t, r, 503, "overloaded")
			wantRetryAfter(t, r)
			wantOutcome(t, r, "not-applied")

			nodes[2].lead(2)
			if r := await(t, first); r.status != 200 {
				t.Errorf("first write: got %+v, want 200", r)
			}
		})
	}
}

// A write rejected with not_leader waits for the next leader instead of retrying in a tight loop.
func TestNotAppliedIsSentAgain(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	nodes[0].lead(2)
	p := start(t, config(nodes...))
	p.settled(t, 3, "n1")
	nodes[0].answer(func(ctx *fasthttp.RequestCtx) { problem(ctx, 503, "not_leader", "not-applied") })

	answer := async(client(t), "PUT", p.url("/kv/a"), "x")
	eventually(t, "the write to be held", func() bool { return p.Status().Held.Now == 1 })
	nodes[0].follow(3)
	nodes[2].lead(3)

	if r := await(t, answer); r.status != 200 || r.body != "n3" {
		t.Fatalf("held write: got %+v, want 200 from n3", r)
	}
	if n := nodes[0].hits.Load(); n > 100 {
		t.Errorf("attempts on the former leader = %d, want at most 100", n)
	}
}

func TestRefusedWriteOfAClientThatLeftIsNotSentAgain(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	nodes[0].lead(2)
	p := start(t, config(nodes...))
	p.settled(t, 3, "n1")

	gone := make(chan struct{})
	nodes[0].answer(func(ctx *fasthttp.RequestCtx) {
		<-gone
		nodes[0].follow(3)
		nodes[1].lead(3)
		problem(ctx, 503, "not_leader", "not-applied")
	})

	conn := dial(t, p.Addr())
	write(t, conn, "PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	eventually(t, "the write to arrive", func() bool { return nodes[0].writes.Load() == 1 })
	_ = conn.Close()
	close(gone)

	eventually(t, "the write to be dropped", func() bool { return p.Status().Requests.InFlight == 0 })
	if n := nodes[1].writes.Load(); n != 0 {
		t.Errorf("the next leader received %d writes, want 0", n)
	}
}

// A write without a sequence number is never retried once the backend has read it, no matter how
// the backend fails.
func TestSentWriteIsNotSentAgain(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		after  string // sent by the backend before it closes the connection
		status int
		code   string
		hang   bool
	}{
		"closes":          {"", 502, "backend_broken", false},
		"partial headers": {"HTTP/1.1 200 OK\r\nConte", 502, "backend_broken", false},
		"partial body":    {"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc", 502, "backend_broken", false},
		"not HTTP":        {"SSH-2.0-OpenSSH_9\r\n\r\n", 502, "backend_broken", false},
		"two lengths":     {"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab", 502, "backend_broken", false},
		"both framings":   {"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 502, "backend_broken", false},
		"folded":          {"HTTP/1.1 200 OK\r\nA: b\r\n c\r\nContent-Length: 0\r\n\r\n", 502, "backend_broken", false},
		"unsolicited 101": {"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n", 502, "backend_broken", false},
		"never answers":   {"", 504, "backend_timeout", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var executed atomic.Int64
			addr := rawBackend(t, func(conn net.Conn, r *bufio.Reader) {
				if _, _, err := readRequest(r); err != nil {
					return
				}
				executed.Add(1)
				_, _ = io.WriteString(conn, c.after)
				if c.hang {
					_, _ = r.ReadByte()
				}
			})

			cfg := foreign(t, addr)
			if c.hang {
				cfg.BackendTimeout = 2 * time.Second
			}
			p := start(t, cfg)
			p.settled(t, 1, addr)

			r := do(t, client(t), "PUT", p.url("/a"), "x")
			wantError(t, r, c.status, c.code)
			wantOutcome(t, r, "unknown")
			if n := executed.Load(); n != 1 {
				t.Errorf("the write was executed %d times, want once", n)
			}
		})
	}
}

func TestStaleConnectionDoesNotFailAWrite(t *testing.T) {
	t.Parallel()
	closed := make(chan struct{}, 100)
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, _, err := readRequest(r); err != nil {
			return
		}
		_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
		_ = c.Close() // close without announcing it in a Connection header
		harness.WaitForDelivery(t, c)
		closed <- struct{}{}
	})
	p := start(t, foreign(t, addr))
	p.settled(t, 1, addr)

	c := client(t)
	for i := range 20 {
		r := do(t, c, "PUT", p.url("/a"), "x")
		if r.status != 200 {
			t.Fatalf("write %d: got %+v, want 200", i, r)
		}
		<-closed
	}
}

func TestRefusedConnectionIsHeldNotFailed(t *testing.T) {
	t.Parallel()
	nodes := cluster(t)
	nodes[0].lead(2)
	cfg := config(nodes...)
	cfg.Backends[0].HTTP = harness.FreePorts(t, 1)[0] // nothing is listening on this port
	p := start(t, cfg)
	p.settled(t, 3, "n1")

	answer := async(client(t), "PUT", p.url("/kv/a"), "x")
	eventually(t, "the write to be held", func() bool { return p.Status().Held.Total > 0 })
	nodes[1].lead(3)
	wantOK(t, await(t, answer), "n2")
}

func TestForeign503IsPassedOn(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.lead(1)
	n.answer(func(ctx *fasthttp.RequestCtx) {
		ctx.Response.Header.Del("Dengine-Node")
		ctx.SetStatusCode(503)
		ctx.SetBodyString("later")
	})
	p := start(t, config(n))
	p.settled(t, 1, "n1")

	resp := do(t, client(t), "PUT", p.url("/a"), "x")
	wantStatus(t, resp, 503)
	wantBody(t, resp, "later")
	wantEqual(t, "attempts", n.hits.Load(), 1)

	n.answer(func(ctx *fasthttp.RequestCtx) {
		ctx.Response.Header.Set("Dengine-Outcome", "unknown")
		ctx.SetStatusCode(504)
		ctx.SetBodyString(`{"error":"outcome_unknown"}`)
	})
	resp = do(t, client(t), "PUT", p.url("/a"), "x")
	wantStatus(t, resp, 504)
	wantOutcome(t, resp, "unknown")
	wantCode(t, resp, "outcome_unknown")
}
