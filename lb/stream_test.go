package lb_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/valyala/fasthttp"
)

// A streamed response is forwarded to the client as it arrives, regardless of its framing.
func TestResponseBodyIsStreamed(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ headers, first, rest string }{
		"events": {
			"Content-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n",
			"6\r\nfirst \r\n", "4;ext=1\r\nlast\r\n0\r\nTrailing: x\r\n\r\n",
		},
		"until EOF": {"Connection: close\r\n\r\n", "first ", "last"},
		"short":     {"Content-Length: 10\r\n\r\n", "first ", "last"},
		"length":    {fmt.Sprintf("Content-Length: %d\r\n\r\n", 6+100000), "first ", strings.Repeat("x", 100000)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			more := make(chan struct{})
			addr := rawBackend(t, func(conn net.Conn, r *bufio.Reader) {
				if _, _, err := readRequest(r); err != nil {
					return
				}
				_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n"+tt.headers+tt.first)
				<-more
				_, _ = io.WriteString(conn, tt.rest)
			})
			bal := startBalancer(t, serviceConfig(t, addr))
			bal.waitForView(t, 1, addr)

			resp, err := client(t).Get(bal.url("/"))
			if err != nil {
				close(more)
				t.Fatal(err)
			}
			defer resp.Body.Close()

			got := make([]byte, 6)
			_, err = io.ReadFull(resp.Body, got)
			close(more) // withheld until now to prove that the first part was forwarded on its own
			if err != nil || string(got) != "first " {
				t.Fatalf("first part of the response: got %q, %v, want \"first \"", got, err)
			}

			rest, err := io.ReadAll(resp.Body)
			if err != nil {
				t.Fatalf("reading the rest of the body: %v", err)
			}
			if name == "length" {
				wantEqual(t, "remaining bytes", len(rest), 100000)
			} else {
				wantEqual(t, "rest of the body", string(rest), "last")
			}
		})
	}
}

func TestClientCanDetectTruncatedResponse(t *testing.T) {
	t.Parallel()
	for name, payload := range map[string]string{
		"chunked":   "Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n",
		"bad chunk": "Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\nzz\r\n",
		"bare LF":   "Transfer-Encoding: chunked\r\n\r\n5\nhello\n0\n\n",
		"length":    "Content-Length: 100000\r\n\r\nhello",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
				_, _, _ = readRequest(r)
				_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\n"+payload)
			})
			bal := startBalancer(t, serviceConfig(t, addr))
			bal.waitForView(t, 1, addr)

			resp, err := client(t).Get(bal.url("/"))
			if err != nil {
				return // the connection broke before the headers were sent
			}
			defer resp.Body.Close()
			if b, err := io.ReadAll(resp.Body); err == nil {
				t.Errorf("reading the truncated body %q succeeded, want an error", b)
			}
		})
	}
}

func TestLargeBodiesRoundTrip(t *testing.T) {
	t.Parallel()
	n := startNode(t, "n1")
	n.becomeLeader(1)
	n.setHandler(func(ctx *fasthttp.RequestCtx) { ctx.SetBody(ctx.PostBody()) })
	cfg := config(n)
	lb.Tune(&cfg).MaxBufferedBody = 64 << 10
	cfg.Limits.BodyBytes = 2 << 20
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, "n1")

	c := client(t)
	for _, size := range []int{0, 1, 16 << 10, 16<<10 + 1, 64 << 10, 64<<10 + 1, 1 << 20, 2 << 20} {
		body := bytes.Repeat([]byte("0123456789abcdef"), size/16+1)[:size]
		for _, knownLength := range []bool{true, false} {
			req, err := http.NewRequest("POST", bal.url("/echo"), struct{ io.Reader }{bytes.NewReader(body)})
			if err != nil {
				t.Fatal(err)
			}
			if knownLength {
				req.ContentLength = int64(size)
				if size == 0 {
					req.Body = http.NoBody
				}
			}

			resp, err := c.Do(req)
			if err != nil {
				t.Fatalf("sending %d bytes (with Content-Length: %v): %v", size, knownLength, err)
			}
			got, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			switch label := fmt.Sprintf("%d bytes, length known %v", size, knownLength); {
			case err != nil:
				t.Errorf("%s: reading the response: %v", label, err)
			case resp.StatusCode != 200:
				t.Errorf("%s: status = %d, want 200", label, resp.StatusCode)
			case !bytes.Equal(got, body):
				t.Errorf("%s: echoed body (%d bytes) differs from the request body", label, len(got))
			}
		}
	}
}

// A large request body is forwarded to the backend as it arrives.
func TestRequestBodyIsStreamed(t *testing.T) {
	t.Parallel()
	arrived := make(chan string, 1)
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		first := make([]byte, 6)
		_, _ = io.ReadFull(req.Body, first)
		arrived <- string(first)
		rest, _ := io.ReadAll(req.Body)
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(rest), rest)
	})

	cfg := serviceConfig(t, addr)
	lb.Tune(&cfg).MaxBufferedBody = 4
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, addr)

	conn := dial(t, bal.Addr())
	write(t, conn, "POST /a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nfirst \r\n")
	select {
	case got := <-arrived:
		if got != "first " {
			t.Fatalf("first part of the request: got %q, want \"first \"", got)
		}
	case <-time.After(waitTimeout):
		t.Fatal("timed out waiting for the first chunk to reach the backend")
	}

	write(t, conn, "4\r\nlast\r\n0\r\n\r\n")
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	if b, err := io.ReadAll(resp.Body); err != nil || string(b) != "last" {
		t.Errorf("response to the streamed request: got %q, %v, want \"last\"", b, err)
	}
}

// If the client disconnects in the middle of a streamed body, the backend must see a truncated
// request.
func TestBackendSeesTruncatedBodyWhenClientAbortsUpload(t *testing.T) {
	t.Parallel()
	result := make(chan error, 1)
	var forwarded atomic.Bool
	addr := rawBackend(t, func(_ net.Conn, r *bufio.Reader) {
		if _, err := r.Peek(1); err != nil {
			return
		}
		forwarded.Store(true)
		_, _, err := readRequest(r)
		result <- err
	})

	cfg := serviceConfig(t, addr)
	lb.Tune(&cfg).MaxBufferedBody = 4
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, addr)

	conn := dial(t, bal.Addr())
	write(t, conn, "POST /a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nfirst \r\n")

	// If the client disconnected any earlier, the balancer could drop the request altogether.
	eventually(t, "the request to reach the backend", forwarded.Load)
	_ = conn.Close()
	select {
	case err := <-result:
		if err == nil {
			t.Error("the backend received a complete request, want it truncated")
		}
	case <-time.After(waitTimeout):
		t.Fatal("timed out waiting for the backend to see the truncated request")
	}
}

func TestResponsesWithoutBodyAreRelayed(t *testing.T) {
	t.Parallel()
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			req, _, err := readRequest(r)
			if err != nil {
				return
			}
			switch req.URL.Path {
			case "/head":
				_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 12345\r\nETag: \"a\"\r\n\r\n")
			case "/204":
				_, _ = io.WriteString(c, "HTTP/1.1 204 No Content\r\n\r\n")
			case "/304":
				_, _ = io.WriteString(c, "HTTP/1.1 304 Not Modified\r\nContent-Length: 7\r\n\r\n")
			case "/early":
				_, _ = io.WriteString(c, "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n"+
					"Content-Length: 2\r\n\r\nok")
			}
		}
	})

	cfg := serviceConfig(t, addr)
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, addr)
	c := client(t)

	resp := do(t, c, "HEAD", bal.url("/head"), "")
	wantStatus(t, resp, 200)
	wantHeader(t, resp, "Content-Length", "12345")
	wantHeader(t, resp, "Etag", `"a"`)

	resp = do(t, c, "GET", bal.url("/204"), "")
	wantStatus(t, resp, 204)
	wantBody(t, resp, "")
	wantHeader(t, resp, "Content-Length", "")

	got := sendRaw(t, bal.Addr(), "GET /304 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	wantPrefix(t, "304 response", got, "HTTP/1.1 304")
	wantContains(t, "304 response", got, "Content-Length: 7\r\n")
	if !strings.HasSuffix(got, "\r\n\r\n") {
		t.Errorf("304 response = %q, want no body", got)
	}

	const early, hints = " /early HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"
	date := regexp.MustCompile("Date: .*\r\n")
	for request, want := range map[string]string{
		"GET" + early: hints + "HTTP/1.1 200",
		"GET" + strings.Replace(early, "1.1", "1.0", 1):        "HTTP/1.1 200",
		"GET /204 HTTP/1.1\r\nHost: x\r\n\r\n" + "GET" + early: "HTTP/1.1 204",
	} {
		got := date.ReplaceAllString(sendRaw(t, bal.Addr(), request), "")
		if !strings.HasPrefix(got, want) || !strings.HasSuffix(got, "\r\n\r\nok") {
			t.Errorf("%q: got %q, want %q at the start and body ok", request, got, want)
		}
	}
}

func TestHTTP10ClientsAreSupported(t *testing.T) {
	t.Parallel()
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		for {
			req, _, err := readRequest(r)
			if err != nil {
				return
			}
			if req.URL.Path == "/broken" {
				_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n")
				return
			}
			if req.URL.Path == "/chunked" {
				_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\n"+
					"Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n")
				continue
			}
			_, _ = fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(req.Proto), req.Proto)
		}
	})

	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)

	if got := sendRaw(t, bal.Addr(), "GET /a HTTP/1.0\r\n\r\n"); !strings.HasSuffix(got, "\r\n\r\nHTTP/1.1") {
		t.Errorf("response = %q, want body HTTP/1.1 (the version that the backend received)", got)
	}

	got := sendRaw(t, bal.Addr(), "GET /chunked HTTP/1.0\r\nHost: x\r\n\r\n")
	if !strings.HasSuffix(got, "\r\n\r\nhello world") {
		t.Errorf("HTTP/1.0 response = %q, want body \"hello world\"", got)
	}
	wantNotContains(t, "HTTP/1.0 response", got, "chunked")
	wantContains(t, "HTTP/1.0 response", got, "Connection: close")

	c := dial(t, bal.Addr())
	_, _ = io.WriteString(c, "GET /broken HTTP/1.0\r\nHost: x\r\n\r\n")
	if got, err := io.ReadAll(c); err == nil { // a clean EOF would make the response look complete
		t.Errorf("reading the truncated response %q succeeded, want an error", got)
	}
	eventually(t, "the connections to close", func() bool { return bal.Status().Clients.Open == 0 })
}

func TestOnlyValidUpgradeRequestsOpenTunnels(t *testing.T) {
	t.Parallel()
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		req, _, err := readRequest(r)
		if err != nil {
			return
		}
		if req.Header.Get("Upgrade") == "" || !strings.EqualFold(req.Header.Get("Connection"), "upgrade") {
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nno upgrade")
			return
		}
		_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\n"+
			"Upgrade: "+req.Header.Get("Upgrade")+"\r\nSec-WebSocket-Accept: yes\r\n\r\nwelcome")
		_, _ = io.Copy(c, r)
	})

	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)
	conn := dial(t, bal.Addr())

	// Data that the client sends ahead of the 101 response must be forwarded through the tunnel.
	write(t, conn, "GET /ws HTTP/1.1\r\nHost: x\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\r\nearly")
	r := bufio.NewReader(conn)
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatalf("reading the upgrade response: %v", err)
	}
	if resp.StatusCode != 101 {
		t.Fatalf("WebSocket upgrade: status = %d, want 101", resp.StatusCode)
	}
	wantEqual(t, "Upgrade header", resp.Header.Get("Upgrade"), "websocket")
	wantEqual(t, "Sec-WebSocket-Accept", resp.Header.Get("Sec-Websocket-Accept"), "yes")

	mustRead(t, r, "welcomeearly")
	write(t, conn, "ping")
	mustRead(t, r, "ping")

	_ = conn.(*net.TCPConn).CloseWrite()
	if rest, err := io.ReadAll(r); err != nil || len(rest) != 0 {
		t.Errorf("read after half-close: got %q, %v, want EOF", rest, err)
	}
	eventually(t, "the connection to close", func() bool { return bal.Status().Clients.Open == 0 })

	for name, header := range map[string]string{
		"h2c":               "Connection: Upgrade, HTTP2-Settings, close\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n",
		"TLS":               "Connection: Upgrade, close\r\nUpgrade: TLS/1.2\r\n",
		"not in Connection": "Connection: close\r\nUpgrade: websocket\r\n",
		"GET with a body":   "Connection: Upgrade, close\r\nUpgrade: websocket\r\nContent-Length: 1\r\n",
	} {
		got := sendRaw(t, bal.Addr(), "GET /ws HTTP/1.1\r\nHost: x\r\n"+header+"\r\nx")
		if !strings.HasPrefix(got, "HTTP/1.1 200") || !strings.Contains(got, "no upgrade") {
			t.Errorf("%s: got %q, want 200 with \"no upgrade\"", name, got)
		}
	}
}

// mustRead reads len(want) bytes from r and fails the test unless they match want.
func mustRead(t *testing.T, r io.Reader, want string) {
	t.Helper()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(r, got); err != nil || string(got) != want {
		t.Fatalf("data on the connection = %q, %v; want %q", got, err, want)
	}
}
