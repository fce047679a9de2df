package lb_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
)

const plainGet = "GET /plain HTTP/1.1\r\nHost: x\r\n\r\n"

// plainPost returns a raw POST request for path with a small body.
func plainPost(path string) string {
	return "POST " + path + " HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
}

// plainPut returns a raw PUT request for path with a small body.
func plainPut(path string) string {
	return "PUT " + path + " HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
}

// warmUp sends a request on c so that the balancer opens a backend connection.
func warmUp(t testing.TB, c net.Conn) {
	t.Helper()
	write(t, c, plainGet)
	if resp := readResponse(t, bufio.NewReader(c), http.MethodGet); resp.status != http.StatusOK {
		t.Fatalf("warm-up request: got %+v, want status 200", resp)
	}
}

// readResponse reads a response, skipping any 103 Early Hints. It strips the Date and X-Request-Id
// headers.
func readResponse(t testing.TB, r *bufio.Reader, method string) response {
	t.Helper()
	resp, err := http.ReadResponse(r, &http.Request{Method: method})
	if err != nil {
		t.Fatal(err)
	}
	if resp.StatusCode == http.StatusEarlyHints {
		return readResponse(t, r, method)
	}

	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}

	resp.Header.Del("Date")
	resp.Header.Del("X-Request-Id")
	if resp.Close {
		resp.Header.Set("Connection", "close") // restore the header that ReadResponse strips
	}
	return response{request: method, status: resp.StatusCode, header: resp.Header, body: string(body)}
}

// cannedBackend starts a backend that looks up its raw response by request path, defaulting to
// okResponse.
func cannedBackend(t testing.TB, responses map[string]string) string {
	t.Helper()
	return rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			req, _, err := readRequest(r)
			if err != nil {
				return
			}

			resp, ok := responses[req.URL.Path]
			if !ok {
				resp = okResponse
			}
			if _, err := io.WriteString(c, strings.TrimSuffix(resp, thenClose)); err != nil || strings.HasSuffix(resp, thenClose) {
				return
			}
		}
	})
}

// thenClose can be appended to a canned response to make the backend close the connection after
// sending it.
const thenClose = "\x00"

// startServiceBalancer starts a balancer in front of a single non-dengine backend and waits for the
// backend to come up. configure may be nil.
func startServiceBalancer(t testing.TB, addr string, configure func(*lb.Config)) *testBalancer {
	t.Helper()
	cfg := serviceConfig(t, addr)
	if configure != nil {
		configure(&cfg)
	}
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, addr)
	return bal
}

// Valid responses are relayed unchanged and invalid ones become a 502. Either way, the client's
// connection remains usable.
func TestOnlyValidResponsesAreRelayed(t *testing.T) {
	t.Parallel()
	const ok = "HTTP/1.1 200 OK\r\n"
	long := strings.Repeat("l", 200000)
	cases := map[string]struct {
		response string
		status   int
		body     string
	}{
		"/empty":        {ok + "Content-Length: 0\r\n\r\n", 200, ""},
		"/reason":       {"HTTP/1.1 299 Well Done\r\nContent-Length: 2\r\n\r\nok", 299, "ok"},
		"/error":        {"HTTP/1.1 500 Internal Server Error\r\nContent-Length: 3\r\n\r\nbug", 500, "bug"},
		"/busy":         {"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nContent-Length: 4\r\n\r\nbusy", 503, "busy"},
		"/no-content":   {"HTTP/1.1 204 No Content\r\n\r\n", 204, ""},
		"/not-modified": {"HTTP/1.1 304 Not Modified\r\nEtag: \"x\"\r\n\r\n", 304, ""},
		"/chunked":      {ok + "Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nA: b\r\n\r\n", 200, "ok"},
		"/early":        {"HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n" + okResponse, 200, "ok"},
		"/long":         {ok + "Content-Length: 200000\r\n\r\n" + long, 200, long},
		"/whole":        {ok + "Content-Length: 60000\r\n\r\n" + long[:60000], 200, long[:60000]},
		"/closes":       {ok + "Connection: close\r\nContent-Length: 2\r\n\r\nok" + thenClose, 200, "ok"},
		"/to-the-end":   {ok + "\r\nthe end" + thenClose, 200, "the end"},
		"/old":          {"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok" + thenClose, 200, "ok"},
		"/unasked":      {ok + "Content-Length: 2\r\n\r\nok" + ok + "Content-Length: 5\r\n\r\nwrong", 200, "ok"},
		"/two-lengths":  {ok + "Content-Length: 2\r\nContent-Length: 3\r\n\r\nok", 502, ""},
		"/nonsense":     {"nonsense\r\n\r\n" + thenClose, 502, ""},
		"/nothing":      {thenClose, 502, ""},
	}

	responses := make(map[string]string)
	for path, c := range cases {
		responses[path] = c.response
	}
	bal := startServiceBalancer(t, cannedBackend(t, responses), nil)

	for path, want := range cases {
		for _, request := range []string{"GET " + path + " HTTP/1.1\r\nHost: x\r\n\r\n", plainPost(path)} {
			c := dial(t, bal.Addr())
			write(t, c, request)
			got := readResponse(t, bufio.NewReader(c), http.MethodGet)
			if got.status != want.status || (got.status != 502 && got.body != want.body) {
				t.Errorf("response to %.20q: got %d %.40q, want %d %.40q", request, got.status, got.body, want.status, want.body)
			}
			warmUp(t, c)
		}
	}
}

func TestConsistencyHeadersAreForwarded(t *testing.T) {
	t.Parallel()
	addr, requests, _ := recordingBackend(t, okResponse)
	bal := startServiceBalancer(t, addr, nil)

	const headers = "GET /kv/a?consistency=eventual&max_staleness=5s HTTP/1.1\r\nHost: x\r\n" +
		"dengine-consistency: lease\r\nDengine-Max-Staleness: 1s\r\nDengine-Min-Index: 3\r\n"
	sendRaw(t, bal.Addr(), headers+"Connection: close\r\n\r\n")
	if got := <-requests; !strings.HasPrefix(got, headers) {
		t.Errorf("the backend received %q, want %q", got, headers)
	}
}

// A write without a sequence number is never retried, no matter how the connection fails. The
// client is told that the outcome is unknown.
func TestWriteWithoutSequenceNumberIsNeverRetried(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(net.Conn){
		"closed":           func(c net.Conn) { _ = c.Close() },
		"reset":            func(c net.Conn) { _ = c.(*net.TCPConn).SetLinger(0); _ = c.Close() },
		"no response":      func(net.Conn) {},
		"partial response": func(c net.Conn) { _, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-"); _ = c.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var writes atomic.Int64
			addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
				for {
					req, _, err := readRequest(r)
					if err != nil {
						return
					}
					if req.Method == http.MethodPost {
						writes.Add(1)
						fail(c)
						continue
					}
					_, _ = io.WriteString(c, okResponse)
				}
			})

			bal := startServiceBalancer(t, addr, func(cfg *lb.Config) { cfg.BackendTimeout = 2 * time.Second })
			c := dial(t, bal.Addr())
			warmUp(t, c)

			write(t, c, plainPost("/a"))
			resp := readResponse(t, bufio.NewReader(c), http.MethodPost)
			if resp.status < 500 {
				t.Errorf("write on a failing backend connection: status = %d, want 5xx", resp.status)
			}
			wantOutcome(t, resp, "unknown")
			if n := writes.Load(); n != 1 {
				t.Errorf("the write was sent %d times, want once", n)
			}
		})
	}
}

// The balancer must detect that the backend has closed an idle connection before it sends a write
// on it.
func TestClosedConnectionIsNotReused(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	var open []net.Conn
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		mu.Lock()
		open = append(open, c)
		mu.Unlock()
		for {
			if _, _, err := readRequest(r); err != nil {
				return
			}
			_, _ = io.WriteString(c, okResponse)
		}
	})

	bal := startServiceBalancer(t, addr, nil)
	c := dial(t, bal.Addr())
	warmUp(t, c)
	r := bufio.NewReader(c)

	for i := range 50 {
		write(t, c, plainPost("/a"))
		if resp := readResponse(t, r, http.MethodPost); resp.body != "ok" {
			t.Fatalf("write %d: got %+v, want body ok", i, resp)
		}

		mu.Lock()
		idle := open
		open = nil
		mu.Unlock()
		for _, conn := range idle {
			_ = conn.Close()
			harness.WaitForDelivery(t, conn)
		}
	}
}

func TestPipelinedResponsesAreInOrder(t *testing.T) {
	t.Parallel()
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			req, body, err := readRequest(r)
			if err != nil {
				return
			}
			payload := req.URL.Path + string(body)
			fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(payload), payload)
		}
	})

	bal := startServiceBalancer(t, addr, nil)
	c := dial(t, bal.Addr())
	warmUp(t, c)
	r := bufio.NewReader(c)

	for round := range 20 {
		var all, want strings.Builder
		for i := range 30 {
			path := fmt.Sprintf("/%d/%d", round, i)
			switch i % 7 {
			case 3:
				all.WriteString(plainPost(path))
				path += "abc"
			default:
				all.WriteString("GET " + path + " HTTP/1.1\r\nHost: x\r\n\r\n")
			}
			want.WriteString(path)
		}

		// Send the requests in small fragments of varying size.
		for rest, n := all.String(), 1; len(rest) > 0; n = n*5%97 + 1 {
			n = min(n, len(rest))
			write(t, c, rest[:n])
			rest = rest[n:]
		}

		var got strings.Builder
		for range 30 {
			got.WriteString(readResponse(t, r, http.MethodGet).body)
		}
		if got.String() != want.String() {
			t.Fatalf("round %d: pipelined responses = %s, want %s", round, got.String(), want.String())
		}
	}
}

// blockingBackend starts a backend on which requests for /held signal arrived and then block until
// they receive from release. Other requests are answered immediately.
func blockingBackend(t testing.TB) (addr string, arrived <-chan struct{}, release chan<- struct{}) {
	t.Helper()
	arrivals, unblock := make(chan struct{}, 64), make(chan struct{})
	return rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			req, _, err := readRequest(r)
			if err != nil {
				return
			}
			if req.URL.Path == "/held" {
				arrivals <- struct{}{}
				<-unblock
			}
			if _, err := io.WriteString(c, okResponse); err != nil {
				return
			}
		}
	}), arrivals, unblock
}

// A response meant for a disconnected client must not be delivered to the next one.
func TestAbandonedResponseDoesNotReachNextClient(t *testing.T) {
	t.Parallel()
	addr, arrived, release := blockingBackend(t)
	bal := startServiceBalancer(t, addr, nil)
	c := dial(t, bal.Addr())
	warmUp(t, c)

	write(t, c, plainPost("/held"))
	<-arrived
	_ = c.(*net.TCPConn).SetLinger(0)
	_ = c.Close()
	eventually(t, "the client connection to close", func() bool { return bal.Status().Clients.Open == 0 })
	close(release)

	c = dial(t, bal.Addr())
	warmUp(t, c)
	write(t, c, plainGet)
	wantBody(t, readResponse(t, bufio.NewReader(c), http.MethodGet), "ok")
}

// Draining closes idle connections, and closes busy ones once their response has been sent.
func TestDrainClosesConnections(t *testing.T) {
	t.Parallel()
	addr, arrived, release := blockingBackend(t)
	defer close(release)
	bal := startServiceBalancer(t, addr, nil)
	idle, busy := dial(t, bal.Addr()), dial(t, bal.Addr())
	warmUp(t, idle)
	warmUp(t, busy)
	write(t, busy, plainPost("/held"))
	<-arrived

	bal.stop()
	if n, err := idle.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("read from idle connection: got %d bytes, %v, want EOF", n, err)
	}

	release <- struct{}{}
	resp := readResponse(t, bufio.NewReader(busy), http.MethodPost)
	wantBody(t, resp, "ok")
	wantHeader(t, resp, "Connection", "close")
	if <-bal.done; bal.err != nil {
		t.Errorf("Run() = %v, want nil", bal.err)
	}
}

// A hung request must not delay shutdown beyond the drain timeout.
func TestDrainAbortsHungRequest(t *testing.T) {
	t.Parallel()
	addr, arrived, release := blockingBackend(t)
	defer close(release)
	bal := startServiceBalancer(t, addr, func(cfg *lb.Config) {
		cfg.DrainTimeout = 10 * time.Millisecond
	})
	c := dial(t, bal.Addr())
	warmUp(t, c)
	write(t, c, plainPost("/held"))
	<-arrived

	bal.stop()
	if <-bal.done; bal.err == nil {
		t.Error("Run returned nil, want an error for the hung request")
	}
}

func TestRequestsWaitAtBackendConnectionLimit(t *testing.T) {
	t.Parallel()
	var open, peak atomic.Int64
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		defer open.Add(-1)
		if n := open.Add(1); n > peak.Load() {
			peak.Store(n)
		}
		for {
			if _, _, err := readRequest(r); err != nil {
				return
			}
			_, _ = io.WriteString(c, okResponse)
		}
	})
	bal := startServiceBalancer(t, addr, func(cfg *lb.Config) { cfg.BackendConns = 1 })

	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			c, err := net.Dial("tcp", bal.Addr())
			if err != nil {
				t.Error(err)
				return
			}
			defer c.Close()
			r := bufio.NewReader(c)
			for i := range 100 {
				// With a body, the clients could not share the connection.
				_, _ = io.WriteString(c, "POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n")
				resp, err := http.ReadResponse(r, nil)
				if err != nil || resp.StatusCode != http.StatusOK {
					t.Errorf("request %d: got %v, %v, want 200", i, resp, err)
					return
				}
				_, _ = io.Copy(io.Discard, resp.Body)
			}
		})
	}
	clients.Wait()

	if n := peak.Load(); n != 1 {
		t.Errorf("peak backend connections = %d, want 1", n)
	}
	requests := bal.Status().Requests
	wantEqual(t, "writes", requests.Writes, 400)
	wantEqual(t, "requests in flight", requests.InFlight, 0)
}

// Extra bytes that a backend sends after a response must never reach a client.
func TestDataAfterResponseIsDiscarded(t *testing.T) {
	t.Parallel()
	unblock := make(chan struct{}, 1)
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			req, _, err := readRequest(r)
			if err != nil {
				return
			}
			_, _ = io.WriteString(c, okResponse)
			if req.URL.Path == "/more" {
				_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nwrong")
				unblock <- struct{}{}
			}
		}
	})

	bal := startServiceBalancer(t, addr, nil)
	c := dial(t, bal.Addr())
	warmUp(t, c)
	r := bufio.NewReader(c)

	for range 50 {
		for _, path := range []string{"/more", "/next"} {
			write(t, c, "GET "+path+" HTTP/1.1\r\nHost: x\r\n\r\n")
			if resp := readResponse(t, r, http.MethodGet); resp.body != "ok" {
				t.Fatalf("GET %s from a backend that sends extra data: got %+v, want body ok", path, resp)
			}
			if path == "/more" {
				<-unblock
			}
		}
	}
}
