package lb_test

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// flakyBackend starts a backend that responds to GET /ID with ID. It occasionally closes the
// connection, stalls or uses different framing.
func flakyBackend(t testing.TB, seed uint64) string {
	t.Helper()
	var mu sync.Mutex
	rng := rand.New(rand.NewPCG(seed, 1))
	randN := func(n int) int { mu.Lock(); defer mu.Unlock(); return rng.IntN(n) }
	return rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		out := bufio.NewWriter(c)
		defer out.Flush()
		for {
			req, err := http.ReadRequest(r)
			if err != nil {
				return
			}

			id := strings.TrimPrefix(req.URL.Path, "/")
			whole := fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(id), id)
			switch randN(400) {
			case 0:
				return
			case 1:
				_, _ = out.WriteString(whole[:randN(len(whole))])
				return
			case 2:
				_, _ = out.WriteString("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + whole)
			case 3:
				_, _ = out.WriteString("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + id)
				return
			case 4:
				fmt.Fprintf(out, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(id), id)
			case 5:
				_ = out.Flush()
				time.Sleep(150 * time.Millisecond) // longer than the interval at which pending requests are checked
				_, _ = out.WriteString(whole)
			case 6:
				fmt.Fprintf(out, "HTTP/1.1 404 Not Found\r\nX-Id: %s\r\nContent-Length: %d\r\n"+
					"Connection: close\r\n\r\n%s", id, len(id), id)
				return
			case 7:
				_, _ = out.WriteString(whole[:len(whole)-1])
				_ = out.Flush()
				time.Sleep(time.Millisecond)
				_, _ = out.WriteString(whole[len(whole)-1:])
			case 8:
				fmt.Fprintf(out, "HTTP/1.1 503 Service Unavailable\r\nContent-Length: %d\r\n\r\n%s", len(id), id)
			case 9:
				fmt.Fprintf(out, "HTTP/1.1 203 Long\r\nContent-Length: %d\r\n\r\n%s%s", 70000+len(id), id, strings.Repeat(" ", 70000))
			default:
				_, _ = out.WriteString(whole)
			}

			if r.Buffered() == 0 || randN(3) == 0 {
				if out.Flush() != nil {
					return
				}
			}
		}
	})
}

// No matter how the backends misbehave, each client must receive the response to its own request.
// An error is acceptable only if the connection broke on both attempts.
func TestResponsesNeverReachTheWrongClient(t *testing.T) {
	t.Parallel()
	cfg := config()
	cfg.Checks.PrimaryPath = "/primary"
	for i := range 3 {
		addr := flakyBackend(t, uint64(i))
		cfg.Backends = append(cfg.Backends, lb.Backend{HTTP: addr, Health: alwaysPrimary(t)})
	}
	bal := startBalancer(t, cfg)
	eventually(t, "three backends to be ready for reads", func() bool {
		n := 0
		for _, be := range bal.Status().Backends {
			if be.Ready {
				n++
			}
		}
		return n == 3
	})

	const clients = 32
	perClient := repetitions(150)
	var wg sync.WaitGroup
	for i := range clients {
		wg.Go(func() {
			c := dial(t, bal.Addr())
			defer c.Close()
			if err := c.SetDeadline(time.Now().Add(2 * time.Minute)); err != nil {
				t.Error(err)
				return
			}

			r := bufio.NewReader(c)
			for n := range perClient {
				id := fmt.Sprintf("c%d-%d-%s", i, n, strings.Repeat("x", (i*7+n*13)%200))
				if _, err := io.WriteString(c, "GET /"+id+" HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
					t.Errorf("client %d, request %d: %v", i, n, err)
					return
				}

				resp, err := http.ReadResponse(r, nil)
				if err == nil && resp.StatusCode == http.StatusEarlyHints {
					resp, err = http.ReadResponse(r, nil)
				}
				if err != nil {
					t.Errorf("client %d, request %d: %v", i, n, err)
					return
				}

				body, err := io.ReadAll(resp.Body)
				if err == nil && resp.StatusCode == http.StatusBadGateway && strings.Contains(string(body), "backend_broken") {
					continue
				}
				if err != nil || strings.TrimRight(string(body), " ") != id {
					t.Errorf("client %d requested %q: got %d %q, %v, want the requested ID as the body", i, id, resp.StatusCode, body, err)
					return
				}
			}
		})
	}
	wg.Wait()
}

// Each client must receive the response to its own read even when nodes respond late, break the mux
// or ask for a retry on a dedicated connection.
func TestMultiplexedReadsReceiveTheirOwnResponses(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	var arrived atomic.Int64
	late := make(chan struct{})
	for _, n := range dc.nodes {
		n.setHandler(func(ctx *fasthttp.RequestCtx) {
			if !ctx.IsGet() {
				dc.serve(n, ctx)
				return
			}

			ctx.SetBody(ctx.Path())
			if !isMuxed(ctx) {
				select {
				case late <- struct{}{}: // release a response whose read has already timed out
				default:
				}
				return
			}

			switch arrived.Add(1) % 300 {
			case 50, 150:
				select {
				case <-late:
				case <-t.Context().Done():
				}
			case 100, 200:
				ctx.SetStatusCode(protocol.StatusDeclined)
			case 0:
				hangUp(ctx)
			}
		})
	}

	cfg := config(dc.nodes...)
	lb.AlwaysMux(&cfg)
	lb.Tune(&cfg).MuxReadTimeout = 50 * time.Millisecond
	bal := dc.startBalancer(t, cfg)

	c := client(t)
	var readers sync.WaitGroup
	for i := range 16 {
		readers.Go(func() {
			for n := 0; bal.MuxedReads() < 1500 && n < 100_000; n++ {
				path := fmt.Sprintf("/kv/%d-%d", i, n)
				if !checkEchoesPath(t, c, bal, "GET", path, "") {
					return
				}
			}
		})
	}
	readers.Wait()

	if bal.MuxedReads() == 0 {
		t.Error("no read used a multiplexed connection")
	}
}
