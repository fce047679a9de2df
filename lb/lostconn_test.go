package lb_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

const lostConnWarning = "reset connections that were dropping packets"

// A firewall forgets the connection that a write is about to use, but new connections still work.
func TestWriteIsReplayedWhenItsConnectionIsLost(t *testing.T) {
	t.Parallel()
	harness.RequirePacketLoss(t)
	dc := startDedupCluster(t)
	cfg := config(dc.nodes...)
	lb.AlwaysMux(&cfg) // both writes use the same connection
	bal, logs := startWithLogs(t, cfg)
	bal.waitForSession(t, "open")
	eventually(t, "the muxes to open", bal.HasMuxes)

	conns := make(chan net.Conn, 1)
	var once sync.Once
	dc.setFault(dc.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		once.Do(func() { conns <- ctx.Conn() })
		return false
	}})
	wantOK(t, do(t, client(t), "PUT", bal.url("/kv/a"), "1"), "/kv/a")
	conn := harness.Receive(t, "the first write", conns)
	defer conn.Close()
	harness.DropPackets(t, conn)

	wantOK(t, do(t, client(t), "PUT", bal.url("/kv/b"), "2"), "/kv/b")
	dc.checkExecutedOnce(t, "/kv/b", 1)

	eventually(t, "a warning", func() bool { return logs.FilterMessageSnippet(lostConnWarning).Len() > 0 })
	warnings := logs.FilterMessageSnippet(lostConnWarning).All()
	wantEqual(t, "number of warnings", len(warnings), 1)
	wantEqual(t, "backend in the warning", warnings[0].ContextMap()["backend"], "n1")
}

// A firewall forgets all the idle connections, so a write that times out on one must not try the next.
func TestWriteIsReplayedOnNewConnectionAfterTimeout(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	cfg := config(dc.nodes...)
	lb.Tune(&cfg).MuxThreshold = 0 // one connection per write
	bal := dc.startBalancer(t, cfg)
	dc.openIdleConns(t, bal, 3)

	// Ignore the requests rather than drop their packets, or the balancer would soon reset the
	// connection and close the idle ones.
	var ignored atomic.Int64
	dc.setFault(dc.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		if ctx.ConnRequestNum() == 1 {
			return false
		}
		ignored.Add(1)
		<-t.Context().Done()
		return true
	}})
	cfg.BackendTimeout = time.Second
	if err := bal.Reload(sameListeners(bal, cfg)); err != nil {
		t.Fatal(err)
	}

	// A slow dial can leave a spare connection in the pool, so continue until one is reused.
	eventually(t, "a write to reuse a connection", func() bool {
		wantOK(t, do(t, client(t), "PUT", bal.url("/kv/a"), "x"), "/kv/a")
		return ignored.Load() > 0
	})
	wantEqual(t, "attempts on old connections", ignored.Load(), 1)
}

// openIdleConns leaves at least n idle connections to n1 in the balancer's pool, by sending that many
// writes at once. Muxes must be disabled.
func (dc *dedupCluster) openIdleConns(t *testing.T, bal *testBalancer, n int) {
	t.Helper()
	var arrived atomic.Int64
	blocked, release := context.WithCancel(t.Context())
	defer release()
	dc.setFault(dc.nodes[0], fault{before: func(*fasthttp.RequestCtx) bool {
		arrived.Add(1)
		<-blocked.Done()
		return false
	}})

	var pending []<-chan response
	for i := range n {
		pending = append(pending, doAsync(client(t), "PUT", bal.url(fmt.Sprint("/kv/idle", i)), "x"))
	}
	eventually(t, "the writes to arrive", func() bool { return arrived.Load() == int64(n) })

	release()
	for _, ch := range pending {
		wantStatus(t, await(t, ch), 200)
	}
}

func TestUnacknowledgedDataAloneDoesNotResetConnection(t *testing.T) {
	t.Parallel()
	harness.RequirePacketLoss(t)
	for name, configure := range map[string]func(t *testing.T, addr string) lb.Config{
		// The server's accept queue may be full.
		"another service": func(t *testing.T, addr string) lb.Config {
			cfg := serviceConfig(t, addr)
			cfg.Backends[0].Health = startFlappingPrimary(t)
			return cfg
		},

		// The whole network may be down, and the connection can survive that.
		"node with no recent check": func(t *testing.T, addr string) lb.Config {
			n := startNode(t, "n1")
			n.becomeLeader(1)
			cfg := config(n)
			cfg.Backends[0].HTTP = addr
			cfg.Checks.Interval = time.Minute
			return cfg
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := configure(t, startForgetfulBackend(t))
			cfg.BackendTimeout = 6 * time.Second // a reset would come after 4 s
			bal := startBalancer(t, cfg)

			// A slow dial can leave a spare connection in the pool, so continue until one is reused.
			var resp response
			eventually(t, "a request to fail", func() bool {
				resp = do(t, client(t), "POST", bal.url("/orders"), "")
				return resp.status != 200
			})
			wantError(t, resp, 504, "backend_timeout")
		})
	}
}

// startFlappingPrimary starts a health server whose role changes with every check, and returns its
// address. The balancer ignores a service's unchanged results, so they don't count as recent answers.
func startFlappingPrimary(t *testing.T) string {
	t.Helper()
	var checks atomic.Int64
	return startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
		if string(ctx.Path()) == healthcheck.PathReplica || checks.Add(1)%2 == 0 {
			ctx.SetStatusCode(503)
		}
	}}, nil)
}

// startForgetfulBackend starts a server that answers one request per connection and then drops that
// connection's packets. It returns the server's address.
func startForgetfulBackend(t *testing.T) string {
	t.Helper()
	return rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		req, _, err := readRequest(r)
		if err != nil {
			return
		}
		if req.URL.Path != healthcheck.PathPrimary {
			harness.DropPackets(t, c)
		}

		_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
		_, _ = io.Copy(io.Discard, r)
	})
}
