package lb_test

import (
	"bufio"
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
)

// recordingBackend starts a backend that reports the raw headers of each request on a channel and
// replies with a fixed response. Truncated and invalid requests are reported with a prefix that
// says what was wrong.
func recordingBackend(t testing.TB, rawResponse string) (addr string, requests chan string, connections *atomic.Int64) {
	t.Helper()
	requests, connections = make(chan string, 100), new(atomic.Int64)
	addr = rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		connections.Add(1)
		for {
			var headers strings.Builder
			for !strings.HasSuffix(headers.String(), "\r\n\r\n") {
				b, err := r.ReadByte()
				if err != nil {
					if headers.Len() > 0 {
						requests <- "truncated headers: " + headers.String()
					}
					return
				}
				headers.WriteByte(b)
			}

			req, err := http.ReadRequest(bufio.NewReader(io.MultiReader(strings.NewReader(headers.String()), r)))
			if err != nil {
				requests <- "not HTTP: " + headers.String()
				return
			}
			// Read the body through the parser, which may have buffered part of it already.
			if _, err := io.ReadAll(req.Body); err != nil {
				requests <- "truncated body: " + headers.String()
				return
			}

			requests <- headers.String()
			_, _ = io.WriteString(c, rawResponse)
		}
	})
	return addr, requests, connections
}

const okResponse = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"

func withSmallLimits(cfg lb.Config) lb.Config {
	cfg.Limits.HeaderBytes, cfg.Limits.BodyBytes, lb.Tune(&cfg).MaxBufferedBody = 4096, 1024, 512
	lb.Tune(&cfg).Limits.HeaderTimeout, lb.Tune(&cfg).Limits.BodyTimeout = 2*time.Second, 2*time.Second
	return cfg
}

// To prevent request smuggling, a request that parsers could interpret differently must never reach
// a backend.
func TestAmbiguousRequestsAreRejected(t *testing.T) {
	t.Parallel()
	addr, requests, _ := recordingBackend(t, okResponse)
	bal := startBalancer(t, withSmallLimits(serviceConfig(t, addr)))
	bal.waitForView(t, 1, addr)

	host := "Host: x\r\n"
	smuggled := "GET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
	t.Run("cases", func(t *testing.T) {
		for name, tt := range map[string]struct{ raw, status string }{
			"two lengths":   {"POST / HTTP/1.1\r\n" + host + "Content-Length: 1\r\nContent-Length: 1\r\n\r\na", "400"},
			"length list":   {"POST / HTTP/1.1\r\n" + host + "Content-Length: 1, 1\r\n\r\na", "400"},
			"signed length": {"POST / HTTP/1.1\r\n" + host + "Content-Length: +1\r\n\r\na", "400"},
			"length and chunked": {
				"POST / HTTP/1.1\r\n" + host + "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" + smuggled, "400",
			},
			"gzip encoding": {"POST / HTTP/1.1\r\n" + host + "Transfer-Encoding: gzip\r\n\r\n" + smuggled, "400"},
			"gzip, chunked": {
				"POST / HTTP/1.1\r\n" + host + "Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n" + smuggled, "400",
			},
			"vertical tab":       {"POST / HTTP/1.1\r\n" + host + "Transfer-Encoding: \vchunked\r\n\r\n0\r\n\r\n" + smuggled, "400"},
			"chunked in 1.0":     {"POST / HTTP/1.0\r\n" + host + "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "400"},
			"obs-fold":           {"GET / HTTP/1.1\r\n" + host + "A: b\r\n c\r\n\r\n", "400"},
			"bare LF":            {"GET / HTTP/1.1\r\n" + host + "A: b\nC: d\r\n\r\n", "400"},
			"bare CR":            {"GET / HTTP/1.1\r\n" + host + "A: b\rC: d\r\n\r\n", "400"},
			"NUL in a value":     {"GET / HTTP/1.1\r\n" + host + "A: b\x01c\r\n\r\n", "400"},
			"HTTP/1.2":           {"GET / HTTP/1.2\r\n" + host + "\r\n", "505"},
			"HTTP/2.0":           {"GET / HTTP/2.0\r\n" + host + "\r\n", "505"},
			"no host":            {"GET / HTTP/1.1\r\n\r\n", "400"},
			"two hosts":          {"GET / HTTP/1.1\r\n" + host + "Host: y\r\n\r\n", "400"},
			"space before colon": {"POST / HTTP/1.1\r\n" + host + "Content-Length : 1\r\n\r\na", "400"},
			"space in a name":    {"POST / HTTP/1.1\r\n" + host + "Content Length: 1\r\n\r\n", "400"},
			"connect":            {"CONNECT x:443 HTTP/1.1\r\n" + host + "\r\n", "405"},
			"trace":              {"TRACE / HTTP/1.1\r\n" + host + "\r\n", "405"},
			"lower-case method":  {"get / HTTP/1.1\r\n" + host + "\r\n", "501"},
			"other authority":    {"GET http://evil/ HTTP/1.1\r\n" + host + "\r\n", "400"},
			"fragment":           {"GET /a#b HTTP/1.1\r\n" + host + "\r\n", "400"},
			"unknown Expect":     {"POST / HTTP/1.1\r\n" + host + "Expect: cake\r\nContent-Length: 0\r\n\r\n", "417"},
			"header too large":   {"GET / HTTP/1.1\r\n" + host + "A: " + strings.Repeat("a", 5000) + "\r\n\r\n", "431"},
			"body too large":     {"POST / HTTP/1.1\r\n" + host + "Content-Length: 1025\r\n\r\na", "413"},
			"expected too large": {"POST / HTTP/1.1\r\n" + host + "Expect: 100-continue\r\nContent-Length: 1025\r\n\r\n", "413"},
			"slow header":        {"GET / HTTP/1.1\r\n" + strings.Repeat("A\x00", 100), "408"},
			"stalled body":       {"POST / HTTP/1.1\r\n" + host + "Content-Length: 5\r\n\r\nab", "408"},
			"bad chunk size":     {"POST / HTTP/1.1\r\n" + host + "Transfer-Encoding: chunked\r\n\r\nxyz\r\n", "400"},
			"too many options":   {"GET / HTTP/1.1\r\n" + host + "Connection: " + strings.Repeat("a,", 100) + "\r\n\r\n", "400"},
			"hop-by-hop If-Match": {
				"PUT /kv/a HTTP/1.1\r\n" + host + "If-Match: \"x\"\r\nConnection: close, If-Match\r\nContent-Length: 0\r\n\r\n", "400",
			},
			"many option lines": {"GET / HTTP/1.1\r\n" + host + strings.Repeat("Connection: a\r\n", 100) + "\r\n", "400"},
			"oversized chunk":   {"POST / HTTP/1.1\r\n" + host + "Transfer-Encoding: chunked\r\n\r\n1\r\nabc\r\n0\r\n\r\n", "400"},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				got := sendRaw(t, bal.Addr(), tt.raw)
				headers, body, _ := strings.Cut(got, "\r\n\r\n")
				wantPrefix(t, "response", headers, "HTTP/1.1 "+tt.status)
				wantContains(t, "response headers", headers, "Connection: close")
				wantContains(t, "response body", body, `"error"`)
				if n := strings.Count(got, "\r\nDate: "); n != 1 {
					t.Errorf("got %d responses, want 1: %q", n, got)
				}
			})
		}
	})

	select {
	case headers := <-requests:
		t.Errorf("the backend received %q, want nothing", headers)
	default:
	}
	if resp := do(t, client(t), "GET", bal.url("/next"), ""); resp.status != 200 {
		t.Errorf("valid request after the rejected one: got %+v, want status 200", resp)
	}
}

// If a streamed body exceeds the limit, the client receives a 413 and the backend sees a truncated
// request.
func TestOversizedChunkedBodyIsRejected(t *testing.T) {
	t.Parallel()
	addr, requests, _ := recordingBackend(t, okResponse)
	bal := startBalancer(t, withSmallLimits(serviceConfig(t, addr)))
	bal.waitForView(t, 1, addr)

	chunk := fmt.Sprintf("%x\r\n%s\r\n", 400, strings.Repeat("a", 400))
	got := sendRaw(t, bal.Addr(), "POST / HTTP/1.1\r\nHost: x\r\n"+
		"Transfer-Encoding: chunked\r\n\r\n"+chunk+chunk+"\x00"+chunk+"0\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 413") || !strings.Contains(got, "body_too_large") {
		t.Errorf("chunked body over the limit: got %q, want 413 body_too_large", got)
	}

	select {
	case headers := <-requests:
		if !strings.HasPrefix(headers, "truncated body: ") {
			t.Errorf("the backend received %q, want no complete request", headers)
		}
	case <-time.After(waitTimeout):
		t.Error("timed out waiting for the backend to see the truncated request")
	}
}

func TestRequestHeadersAreFiltered(t *testing.T) {
	t.Parallel()
	addr, requests, _ := recordingBackend(t, okResponse)
	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)

	got := sendRaw(t, bal.Addr(), "PUT /a%2Fb//../c;x?q=%zz&r HTTP/1.1\r\nHost: Example:80\r\n"+
		"Connection: close, X-Secret, content-length, Host\r\n"+
		"x-lower-Case: kept\r\nX-Twice: 1\r\nX-Twice: 2\r\nX-Secret: 1\r\nKeep-Alive: 1\r\nProxy-Connection: x\r\n"+
		"Proxy-Authorization: x\r\nTE: trailers\r\nTrailer: X\r\n"+
		"Upgrade: x\r\nExpect: 100-continue\r\nX-Forwarded-For: 6.6.6.6\r\nX-Forwarded-Proto: https\r\n"+
		"X-Forwarded-Host: evil\r\nX-Real-IP: 6.6.6.6\r\nForwarded: for=6.6.6.6\r\n"+
		"Via: 1.0 other\r\nX-Request-Id: mine\r\nDengine-Session: s\r\nDengine-Sequence: 1\r\n"+
		"Dengine-Min-Index: 7\r\nCookie: a=b; c=\"d\"\r\nContent-Length: 3\r\n\r\nabc")
	if !strings.HasSuffix(got, "\r\n\r\nok") {
		t.Fatalf("PUT with hop-by-hop and forwarding headers: got %q, want body ok", got)
	}

	want := "PUT /a%2Fb//../c;x?q=%zz&r HTTP/1.1\r\nHost: Example:80\r\n" +
		"x-lower-Case: kept\r\nX-Twice: 1\r\nX-Twice: 2\r\nDengine-Min-Index: 7\r\nCookie: a=b; c=\"d\"\r\n" +
		"X-Forwarded-For: 127.0.0.1\r\nX-Forwarded-Proto: http\r\nX-Forwarded-Host: Example:80\r\n" +
		"X-Request-Id: mine\r\nContent-Length: 3\r\n\r\n"
	if headers := <-requests; headers != want {
		t.Errorf("the backend received\n%q, want\n%q", headers, want)
	}

	sendRaw(t, bal.Addr(), "GET http://x/abs?q HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	if headers := <-requests; !strings.HasPrefix(headers, "GET /abs?q HTTP/1.1\r\nHost: x\r\n") {
		t.Errorf("request with an absolute URL was forwarded as %q, want GET /abs?q with Host x", headers)
	}

	sendRaw(t, bal.Addr(), "OPTIONS * HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	if headers := <-requests; !strings.HasPrefix(headers, "OPTIONS * HTTP/1.1\r\n") {
		t.Errorf("OPTIONS * was forwarded as %q, want the same request line", headers)
	}
}

// HAProxy passes on its client's Connection header, which must not remove what HAProxy has added.
func TestClientCannotRemoveHeadersFromTrustedProxy(t *testing.T) {
	t.Parallel()
	addr, requests, _ := recordingBackend(t, okResponse)
	cfg := serviceConfig(t, addr)
	cfg.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, addr)

	sendRaw(t, bal.Addr(), "GET / HTTP/1.1\r\nHost: x\r\nConnection: close, X-Forwarded-For, Remote-User, Keep-Alive\r\n"+
		"X-Forwarded-For: 192.0.2.1\r\nRemote-User: ada\r\nKeep-Alive: timeout=5\r\n\r\n")

	headers := <-requests
	for _, want := range []string{"\r\nX-Forwarded-For: 192.0.2.1, 127.0.0.1\r\n", "\r\nRemote-User: ada\r\n"} {
		if !strings.Contains(headers, want) {
			t.Errorf("backend received %q, want it to contain %q", headers, want)
		}
	}
	if strings.Contains(headers, "Keep-Alive") {
		t.Errorf("backend received %q, want no hop-by-hop headers", headers)
	}
}

func TestBalancerKeepsXForwardedHeadersFromTrustedProxy(t *testing.T) {
	t.Parallel()
	addr, requests, _ := recordingBackend(t, okResponse)
	cfg := serviceConfig(t, addr)
	cfg.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	bal := startBalancer(t, cfg)
	bal.waitForView(t, 1, addr)

	do(t, client(t), "GET", bal.url("/"), "",
		"X-Forwarded-For", "1.1.1.1", "X-Forwarded-For", "2.2.2.2", "X-Forwarded-Proto", "https", "X-Real-Ip", "3.3.3.3")
	headers := <-requests
	for _, want := range []string{
		"\r\nX-Forwarded-For: 1.1.1.1, 2.2.2.2, 127.0.0.1\r\n",
		"\r\nX-Forwarded-Proto: https\r\n",
		"\r\nX-Forwarded-Host: 127.0.0.1:",
		"\r\nX-Real-Ip: 3.3.3.3\r\n",
	} {
		if strings.Count(headers, want) != 1 {
			t.Errorf("header %q must appear exactly once in the forwarded request %q", want, headers)
		}
	}
	if strings.Count(headers, "X-Forwarded-For") != 1 || strings.Count(headers, "X-Forwarded-Proto") != 1 {
		t.Errorf("the backend received %q, want X-Forwarded-For and X-Forwarded-Proto once each", headers)
	}

	sendRaw(t, bal.Addr(), "PROXY TCP4 192.0.2.1 10.0.0.1 40000 80\r\n"+
		"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX-Forwarded-For: 1.1.1.1\r\n\r\n")
	if headers := <-requests; !strings.Contains(headers, "\r\nX-Forwarded-For: 192.0.2.1\r\n") {
		t.Errorf("backend received %q, want only the PROXY header's address in X-Forwarded-For", headers)
	}
}

func TestResponseHeadersAreFiltered(t *testing.T) {
	t.Parallel()
	addr, _, _ := recordingBackend(t, "HTTP/1.1 299 Fine by me\r\nConnection: X-Hop\r\nX-Hop: 1\r\n"+
		"Keep-Alive: timeout=5\r\nProxy-Authenticate: x\r\nTrailer: T\r\n"+
		"x-lower-Case: kept\r\nX-Twice: 1\r\nX-Twice: 2\r\nSet-Cookie: a=b; Path=/\r\nSet-Cookie: c=d\r\n"+
		"Server: theirs\r\nContent-Type: text/odd\r\n"+
		"Content-Encoding: gzip\r\nContent-Encoding: br\r\nETag: \"x\"\r\nContent-Length: 2\r\n\r\nok")
	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)

	got := sendRaw(t, bal.Addr(), "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 299 Fine by me\r\n") || !strings.HasSuffix(got, "\r\n\r\nok") {
		t.Errorf("GET: got %q, want the backend's status line with 299 and body ok", got)
	}
	for _, want := range []string{
		"x-lower-Case: kept", "X-Twice: 1", "X-Twice: 2", "Set-Cookie: a=b; Path=/", "Set-Cookie: c=d", "Server: theirs",
		"Content-Type: text/odd", "Content-Encoding: gzip, br", `ETag: "x"`, "Content-Length: 2", "Connection: close", "Date: ",
	} {
		if strings.Count(got, "\r\n"+want) != 1 {
			t.Errorf("header %q must appear exactly once in the response %q", want, got)
		}
	}
	for _, bad := range []string{"X-Hop", "Keep-Alive", "Proxy-Authenticate", "Trailer"} {
		if strings.Contains(got, bad) {
			t.Errorf("response = %q, want no %s header", got, bad)
		}
	}
}

func TestConnectionsAreReused(t *testing.T) {
	t.Parallel()
	addr, _, connections := recordingBackend(t, okResponse)
	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)

	c := dial(t, bal.Addr())
	r := bufio.NewReader(c)
	for range 20 {
		write(t, c, plainGet)
		readResponse(t, r, http.MethodGet)
		write(t, c, plainPost("/"))
		readResponse(t, r, http.MethodPost)
	}

	if n := connections.Load(); n != 1 {
		t.Errorf("sequential requests used %d backend connections, want 1", n)
	}
}

func TestPipelinedRequestsAreForwardedInOrder(t *testing.T) {
	t.Parallel()
	addr, requests, _ := recordingBackend(t, okResponse)
	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)

	got := sendRaw(t, bal.Addr(), "PUT /1 HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\na"+
		"GET /2 HTTP/1.1\r\nHost: x\r\n\r\nGET /3 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	if strings.Count(got, "HTTP/1.1 200") != 3 {
		t.Errorf("three pipelined requests: got %q, want 200 three times", got)
	}
	for _, want := range []string{"PUT /1 ", "GET /2 ", "GET /3 "} {
		if headers := <-requests; !strings.HasPrefix(headers, want) {
			t.Errorf("backend received %q, want prefix %q", headers, want)
		}
	}
}

// Unsolicited data on an idle backend connection must never reach a client.
func TestDataOnIdleConnectionIsDiscarded(t *testing.T) {
	t.Parallel()
	inject, injected := make(chan struct{}, 1), make(chan struct{}, 1)
	addr := rawBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, _, err := readRequest(r); err != nil {
			return
		}
		_, _ = io.WriteString(c, okResponse)
		<-inject
		_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\npoison")
		injected <- struct{}{}
		_, _ = io.Copy(io.Discard, r)
	})
	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)

	c := client(t)
	for i := range 3 {
		if r := do(t, c, "GET", bal.url("/"), ""); r.status != 200 || r.body != "ok" {
			t.Fatalf("read %d: got %+v, want status 200 with body ok", i, r)
		}
		inject <- struct{}{}
		<-injected
	}
}

// Connection options are limited because each one has to be compared with every header.
func TestConnectionHeaderIsLimitedTo32Options(t *testing.T) {
	t.Parallel()
	addr, _, _ := recordingBackend(t, okResponse)
	bal := startBalancer(t, serviceConfig(t, addr))
	bal.waitForView(t, 1, addr)
	send := func(n int) string {
		return sendRaw(t, bal.Addr(), "GET / HTTP/1.1\r\nHost: x\r\nConnection: close"+strings.Repeat(", a", n-1)+"\r\n\r\n")
	}

	if got := send(32); !strings.HasPrefix(got, "HTTP/1.1 200") {
		t.Errorf("Connection header with 32 options: got %q, want 200", got)
	}
	if got := send(33); !strings.HasPrefix(got, "HTTP/1.1 400") || !strings.Contains(got, "at most 32 options") {
		t.Errorf("Connection header with 33 options: got %q, want 400 mentioning the limit of 32", got)
	}
}
