package httpserver_test

import (
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// smallLimits returns limits that are easy to exceed in a test.
func smallLimits() httpserver.Limits {
	l := httpserver.DefaultLimits()
	l.HeaderBytes, l.BodyBytes = 4096, 1024
	// Any shorter, and valid requests could time out on a busy machine.
	l.HeaderTimeout, l.BodyTimeout = 2*time.Second, 2*time.Second
	return l
}

// startAdminServer starts a server created by NewAdmin and returns its address.
func startAdminServer(t *testing.T, l httpserver.Limits) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := httpserver.NewAdmin(ln, httpserver.AdminConfig{Conns: l.Conns}, zap.NewNop())
	srv.SetLimits(l)

	done := make(chan error, 1)
	go func() {
		done <- srv.Serve(httpserver.AdminHandler(func(ctx *fasthttp.RequestCtx) {
			ctx.SetBodyString("served " + string(ctx.Path()) + " " + string(ctx.PostBody()))
		}))
	}()
	t.Cleanup(func() {
		_ = srv.Close()
		<-done
	})
	return ln.Addr().String()
}

// rawRoundTrip sends raw, pausing at each "\x00" separator, and returns everything the server sends
// back.
func rawRoundTrip(t *testing.T, addr, raw string) string {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}

	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for i, part := range strings.Split(raw, "\x00") {
		if i > 0 {
			<-tick.C
		}
		if _, err := io.WriteString(c, part); err != nil {
			break // the server has already responded
		}
	}

	got, _ := io.ReadAll(c) // the admin port may reset the connection after responding
	return string(got)
}

// Requests that are ambiguous or exceed a limit are rejected immediately.
func TestInvalidRequestsAreRejected(t *testing.T) {
	t.Parallel()
	addrs := map[string]string{"clients": startServer(t, smallLimits()).addr, "admin": startAdminServer(t, smallLimits())}
	const (
		host    = "Host: x\r\n"
		post    = "POST / HTTP/1.1\r\n" + host
		chunked = "Transfer-Encoding: chunked\r\n"
	)

	for name, tc := range map[string]struct{ raw, status, message string }{
		"two lengths":         {post + "Content-Length: 1\r\nContent-Length: 1\r\n\r\na", "400", ""},
		"length and chunked":  {post + "Content-Length: 5\r\n" + chunked + "\r\n0\r\n\r\n", "400", "must not have both"},
		"chunked and length":  {post + chunked + "Content-Length: 5\r\n\r\n0\r\n\r\n", "400", "must not have both"},
		"chunked twice":       {post + chunked + chunked + "\r\n0\r\n\r\n", "400", ""},
		"negative length":     {post + "Content-Length: -1\r\n\r\n", "400", ""},
		"signed length":       {post + "Content-Length: +1\r\n\r\na", "400", ""},
		"list of lengths":     {post + "Content-Length: 1, 1\r\n\r\na", "400", ""},
		"empty length":        {post + "Content-Length:\r\n\r\n", "400", ""},
		"other encoding":      {post + "Transfer-Encoding: gzip\r\n\r\n", "400", "framing"},
		"identity encoding":   {post + "Transfer-Encoding: identity\r\n\r\n", "400", "Transfer-Encoding is chunked"},
		"non-HTTP scheme":     {"GET ftp://x/ HTTP/1.1\r\n" + host + "\r\n", "400", "must be a path"},
		"chunked in 1.0":      {"POST / HTTP/1.0\r\n" + host + "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "400", "framing"},
		"obs-fold":            {"GET / HTTP/1.1\r\n" + host + "A: b\r\n c\r\n\r\n", "400", ""},
		"LF in a header":      {"GET / HTTP/1.1\r\n" + host + "A: b\nC: d\r\n\r\n", "400", ""},
		"only LF":             {"GET / HTTP/1.1\nHost: x\n\n", "400", "CR LF"},
		"TLS":                 {"\x16\x03\x01\x02", "400", "invalid HTTP"},
		"CR in a header":      {"GET / HTTP/1.1\r\n" + host + "A: b\rC: d\r\n\r\n", "400", ""},
		"HTTP/1.2":            {"GET / HTTP/1.2\r\n" + host + "\r\n", "505", "HTTP/1.1"},
		"HTTP/2.0":            {"GET / HTTP/2.0\r\n" + host + "\r\n", "505", "HTTP/1.1"},
		"no host":             {"GET / HTTP/1.1\r\n\r\n", "400", "not valid"},
		"two hosts":           {"GET / HTTP/1.1\r\n" + host + host + "\r\n", "400", ""},
		"empty host":          {"GET / HTTP/1.1\r\nHost:\r\n\r\n", "400", "Host"},
		"invalid host":        {"GET / HTTP/1.1\r\nHost: <script>\r\n\r\n", "400", "Host"},
		"garbage":             {"\x16\x03\x01\x02\r\n\r\n", "400", "invalid HTTP"},
		"space in a name":     {"GET / HTTP/1.1\r\n" + host + "Content-Length : 1\r\n\r\n", "400", "not valid"},
		"control character":   {"GET / HTTP/1.1\r\n" + host + "A: \x01\r\n\r\n", "400", "not valid"},
		"connect":             {"CONNECT x:443 HTTP/1.1\r\n" + host + "\r\n", "405", "CONNECT"},
		"trace":               {"TRACE / HTTP/1.1\r\n" + host + "\r\n", "405", "TRACE"},
		"lower-case method":   {"get / HTTP/1.1\r\n" + host + "\r\n", "501", "upper-case"},
		"other authority":     {"GET http://evil/ HTTP/1.1\r\n" + host + "\r\n", "400", "must be a path"},
		"fragment":            {"GET /a#b HTTP/1.1\r\n" + host + "\r\n", "400", "fragment"},
		"unknown expectation": {post + "Expect: cake\r\nContent-Length: 0\r\n\r\n", "417", "100-continue"},
		"header too large":    {"GET / HTTP/1.1\r\n" + host + "A: " + strings.Repeat("a", 5000) + "\r\n\r\n", "431", "4096 bytes"},
		"body too large":      {post + "Content-Length: 1025\r\n\r\n", "413", "1024 bytes"},
		"length overflow":     {post + "Content-Length: 99999999999999999999999\r\n\r\n", "4", ""},
		"slow header":         {"GET / HTTP/1.1\r\n" + strings.Repeat("A\x00", 20), "408", "timed out"},
		"stalled body":        {post + "Content-Length: 5\r\n\r\nab", "408", "timed out"},
	} {
		for port, addr := range addrs {
			t.Run(port+"/"+name, func(t *testing.T) {
				t.Parallel()
				got := rawRoundTrip(t, addr, tc.raw)
				head, body, _ := strings.Cut(got, "\r\n\r\n")

				wantPrefix(t, "response", head, "HTTP/1.1 "+tc.status)
				wantContains(t, "headers", head, "Connection: close")
				wantContains(t, "body", body, `"error"`)
				if port == "clients" {
					wantContains(t, "body", body, tc.message)
					wantContains(t, "headers", head, "Executed: false")
				}

				next := rawRoundTrip(t, addr, "GET / HTTP/1.1\r\n"+host+"Connection: close\r\n\r\n")
				wantPrefix(t, "response to the next client", next, "HTTP/1.1 200")
			})
		}
	}
}

func TestValidRequestsAreServed(t *testing.T) {
	t.Parallel()
	addrs := map[string]string{"clients": startServer(t, smallLimits()).addr, "admin": startAdminServer(t, smallLimits())}
	const end = "Connection: close\r\n\r\n"

	for name, tc := range map[string]struct{ raw, body string }{
		"plain":         {"GET /a HTTP/1.1\r\nHost: x\r\n" + end, "served /a "},
		"HTTP/1.0":      {"GET /a HTTP/1.0\r\n\r\n", "served /a "},
		"absolute form": {"GET http://X/a HTTP/1.1\r\nHost: x\r\n" + end, "served /a "},
		"chunked": {"POST /a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n" + end + "3\r\nabc\r\n0\r\n\r\n",
			"served /a abc",
		},
		"other method":    {"PROPFIND /a HTTP/1.1\r\nHost: x\r\n" + end, "served /a "},
		"empty lines":     {"\r\n\r\nGET /a HTTP/1.1\r\nHost: x\r\n" + end, "served /a "},
		"IPv6 host":       {"GET /a HTTP/1.1\r\nHost: [::1]:80\r\n" + end, "served /a "},
		"name with _":     {"GET /a HTTP/1.1\r\nHost: a_b.example:8080\r\n" + end, "served /a "},
		"expectation":     {"PUT /a HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 3\r\n" + end + "abc", "served /a abc"},
		"HTTP/1.0 upload": {"POST /a HTTP/1.0\r\nContent-Length: 3\r\n\r\nabc", "served /a abc"},
		"leading zero":    {"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 03\r\n" + end + "abc", "served /a abc"},
	} {
		for port, addr := range addrs {
			t.Run(port+"/"+name, func(t *testing.T) {
				t.Parallel()
				got := rawRoundTrip(t, addr, tc.raw)
				wantContains(t, "response", got, "HTTP/1.1 200")
				if !strings.HasSuffix(got, "\r\n\r\n"+tc.body) {
					t.Errorf("response = %q, want it to end with the body %q", got, tc.body)
				}
			})
		}
	}
}

// Like header lines, the request line must end in CRLF, whether or not the request is pipelined.
func TestRequestLineMustEndInCRLF(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	for _, line := range []string{"GET / HTTP/1.1\n", "\r\nGET / HTTP/1.1\n"} {
		c := s.dial(t)
		c.sendParts("PUT /put HTTP/1.1\r", "\nHost: x\r\nContent-Length: 2\r\n\r\n\n\n")
		c.wantBodies("served /put \n\n")

		c.send(line + "Host: x\r\n\r\n")
		if got, _ := c.in.ReadString('\n'); !strings.HasPrefix(got, "HTTP/1.1 400") {
			t.Errorf("request line %q: response = %q, want status 400", line, got)
		}

		got := rawRoundTrip(t, s.addr, quickGet+line+"Host: x\r\nConnection: close\r\n\r\n")
		if !strings.Contains(got, "HTTP/1.1 400") {
			t.Errorf("pipelined request line %q: response = %q, want status 400", line, got)
		}
	}
}
