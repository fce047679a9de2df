package lb_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/fuzzing"
	"github.com/dengine/dengine/test/harness"
)

// startFuzzBalancer starts a balancer with a short hold timeout in front of a single backend that
// is always the leader.
func startFuzzBalancer(f *testing.F, serve func(net.Conn, *bufio.Reader)) *testBalancer {
	f.Helper()
	addr := rawBackend(f, serve)
	cfg := withSmallLimits(serviceConfig(f, addr))
	// roundTrip half-closes its connection, so these timeouts should never fire.
	lb.Tune(&cfg).Limits.HeaderTimeout, lb.Tune(&cfg).Limits.BodyTimeout = waitTimeout, waitTimeout
	cfg.HoldTimeout = 20 * time.Millisecond
	bal := startBalancer(f, cfg)
	bal.waitForView(f, 1, addr)
	return bal
}

// A strictBackend records the requests it receives, along with any protocol violations.
type strictBackend struct {
	mu       sync.Mutex
	requests []fuzzing.Request
	problems []string
}

// serve parses requests strictly and records malformed ones as problems. Truncated requests are
// allowed, since the client or the balancer may have aborted them.
func (b *strictBackend) serve(c net.Conn, r *bufio.Reader) {
	for {
		req, err := fuzzing.ReadRequest(r)
		b.mu.Lock()
		switch {
		case errors.Is(err, fuzzing.ErrMalformed):
			b.problems = append(b.problems, fmt.Sprintf("%v: %+v", err, req))
		case err == nil && r.Buffered() > 0:
			b.problems = append(b.problems, fmt.Sprintf("%d bytes behind %+v", r.Buffered(), req))
		case err == nil:
			b.requests = append(b.requests, req)
		}
		b.mu.Unlock()
		if err != nil {
			return
		}

		payload := okResponse
		if req.Method == http.MethodHead {
			payload = strings.TrimSuffix(okResponse, "ok")
		}
		if _, err := io.WriteString(c, payload); err != nil {
			return
		}
	}
}

// take returns and clears the recorded requests and problems.
func (b *strictBackend) take() ([]fuzzing.Request, []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	requests, problems := b.requests, b.problems
	b.requests, b.problems = nil, nil
	return requests, problems
}

// FuzzForward sends arbitrary bytes to the balancer. Every complete request that reaches the
// backend must match one that net/http parses from the same input, in the same order, and must not
// carry headers reserved for the balancer. The client must receive valid responses.
func FuzzForward(f *testing.F) {
	for _, in := range []string{
		"GET /a HTTP/1.1\r\nHost: x\r\n\r\nPOST /b HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n" +
			"Idempotency-Key: 1\r\n\r\nabcGET /c HTTP/1.1\r\nHost: x:80\r\nConnection: keep-alive\r\n\r\n",
		"DELETE /a HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n" +
			"GET /b HTTP/1.1\r\nHost: x\r\nX-Forwarded-For: 9.9.9.9\r\nKeep-Alive: 1\r\n\r\n",
		"GET /kv/a?b=c HTTP/1.1\r\nHost: x\r\nConnection: close, X-Own\r\nX-Own: 1\r\n" +
			"Dengine-Min-Index: 0000000000000000000000000007\r\n\r\n",
		"PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabcGET /b HTTP/1.1\r\nHost: x\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3;a=b\r\nabc\r\n0\r\n\r\n" +
			"HEAD /b HTTP/1.1\r\nHost: x\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n258\r\n" + strings.Repeat("a", 600) + "\r\n0\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 600\r\n\r\n" + strings.Repeat("a", 600) + "GET /c HTTP/1.1\r\nHost: x\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc",
		"PUT / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\na",
		"GET http://x?a HTTP/1.1\r\nHost: x\r\nDengine-Session: 1\r\nX-Forwarded-For: 9.9.9.9\r\n\r\n",
		"GET /chat HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
		"GET / HTTP/1.0\r\n\r\n",
		"PUT / HTTP/1.1\r\nHost: x\r\nA: " + strings.Repeat("a", 5000) + "\r\n\r\n",
		"PUT / HTTP/1.1\r\nHost: x\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
	} {
		f.Add([]byte(in))
	}

	backend := new(strictBackend)
	bal := startFuzzBalancer(f, backend.serve)

	f.Fuzz(func(t *testing.T, in []byte) {
		out := roundTrip(t, bal, in)
		requests, problems := backend.take()
		for _, reason := range problems {
			t.Errorf("for client input %q, the backend received %s", in, reason)
		}
		checkForwarded(t, in, requests)
		for _, resp := range fuzzing.ParseResponses(t, in, out) {
			isRead := slices.Contains([]string{http.MethodGet, http.MethodHead, http.MethodOptions}, resp.Request.Method)
			if resp.Status >= 400 && !isRead && resp.Header.Get("Dengine-Outcome") == "" {
				t.Errorf("input %q: the response to a failed write has no Dengine-Outcome header: %+v", in, resp)
			}
		}
	})
}

// dialerCount is used by uniqueDialer to generate source addresses.
var dialerCount atomic.Uint32

// uniqueDialer returns a dialer with a fresh source address, so that it counts as a separate
// client.
func uniqueDialer(t testing.TB) *net.Dialer {
	t.Helper()
	n := dialerCount.Add(1)
	ip := net.IPv4(127, 1, byte(n>>8), byte(n))
	harness.RequireAddress(t, ip.String())
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: ip}}
}

// roundTrip sends raw bytes on a new connection and returns everything the balancer sends back. It
// uses a fresh source address each time to avoid running out of ports, which take a minute to
// become reusable.
func roundTrip(t testing.TB, bal *testBalancer, in []byte) []byte {
	t.Helper()
	c, err := uniqueDialer(t).Dial("tcp", bal.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(waitTimeout)); err != nil {
		t.Fatal(err)
	}

	_, _ = c.Write(in) // fails if the balancer has already responded and closed the connection
	_ = c.(*net.TCPConn).CloseWrite()
	out, err := io.ReadAll(c) // the response may be followed by a reset
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("for client input %q, the connection was not closed after response %q", in, out)
	}
	return out
}

// checkForwarded verifies that every request the backend received appears in the client's input.
func checkForwarded(t *testing.T, in []byte, arrived []fuzzing.Request) {
	t.Helper()
	r := bufio.NewReader(bytes.NewReader(in))
	for _, req := range arrived {
		if reason := headerViolation(req.Header); reason != "" {
			t.Errorf("for client input %q, the backend received %s: %+v", in, reason, req)
		}

		for {
			sent, err := fuzzing.ReadRequest(r)
			if errors.Is(err, fuzzing.ErrMalformed) {
				return // parsers may disagree about the remaining input
			}
			if err != nil {
				t.Errorf("for client input %q, the backend received %+v, which the client never sent", in, req)
				return
			}
			if req.Method == sent.Method && req.Target == sent.Target && bytes.Equal(req.Body, sent.Body) &&
				(req.Host == sent.Host || sent.Host == "") {
				break
			}
		}
	}
}

// headerViolation describes what is wrong with a forwarded request's headers, or returns "" if they
// are valid.
func headerViolation(h http.Header) string {
	for _, name := range []string{
		"Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Expect", "Http2-Settings", "Dengine-Session", "Dengine-Sequence",
		"Dengine-Cluster",
	} {
		if h.Get(name) != "" {
			return name
		}
	}

	upgrade := h.Get("Connection") == "Upgrade"
	switch {
	case len(h["Connection"]) > 1 || h.Get("Connection") != "" && !upgrade, upgrade != (h.Get("Upgrade") != ""):
		return "hop-by-hop headers"
		// All test clients connect from loopback addresses.
	case len(h["X-Forwarded-For"]) != 1 || !strings.HasPrefix(h.Get("X-Forwarded-For"), "127."):
		return "a forged address"
	}
	return ""
}

// FuzzAnswer makes the backend respond with arbitrary bytes. The client must receive exactly one
// response. If it is complete, it must either be a balancer error or match what net/http parses
// from the same bytes.
func FuzzAnswer(f *testing.F) {
	for method, payload := range []string{
		"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokHTTP/1.1 200 OK\r\n\r\n",
		"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 Fine\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\nok\r\n0\r\nA: b\r\n\r\n",
		"HTTP/1.1 200 OK\r\nConnection: X-Own\r\nX-Own: 1\r\nKeep-Alive: 5\r\n\r\nup to the end",
		"HTTP/1.0 304 Not Modified\r\nContent-Length: 5\r\n\r\n",
		"HTTP/1.1 204 No Content\r\n\r\nx",
		"HTTP/1.1 200 OK\r\nContent-Length: 70000\r\n\r\nbroken off",
		"HTTP/1.1 503 No\r\nDengine-Node: n1\r\nDengine-Outcome: not-applied\r\n" +
			"Content-Length: 22\r\n\r\n" + `{"error":"not_leader"}`,
		"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
	} {
		f.Add(byte(method), []byte(payload))
	}

	var payload atomic.Pointer[[]byte]
	bal := startFuzzBalancer(f, func(c net.Conn, r *bufio.Reader) {
		if _, err := fuzzing.ReadRequest(r); err == nil {
			_, _ = c.Write(*payload.Load())
		}
	})

	methods := []string{http.MethodGet, http.MethodPut, http.MethodHead}
	f.Fuzz(func(t *testing.T, which byte, in []byte) {
		payload.Store(&in)
		method := methods[int(which)%len(methods)]
		request := method + " /x HTTP/1.1\r\nHost: x\r\n\r\n"
		if method == http.MethodPut {
			request = method + " /x HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\na"
		}
		checkResponse(t, method, in, roundTrip(t, bal, []byte(request)))
	})
}

// checkResponse compares the response that the client received with the bytes that the backend
// sent.
func checkResponse(t *testing.T, method string, payload, out []byte) {
	t.Helper()
	r := bufio.NewReader(bytes.NewReader(out))
	got, err := fuzzing.ReadResponse(r, method)
	if got.Status == 0 {
		t.Fatalf("%s: backend sent %q; client received invalid response %q: %v", method, payload, out, err)
	}
	if err != nil {
		return // the client can tell that the response is truncated
	}

	if rest, _ := io.ReadAll(r); len(rest) > 0 {
		t.Errorf("%s: backend sent %q; client received extra data %q after the response", method, payload, rest)
	}
	for _, name := range []string{"Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Upgrade"} {
		if got.Header.Get(name) != "" {
			t.Errorf("%s: backend sent %q; client received hop-by-hop header %s", method, payload, name)
		}
	}

	if got.Status >= http.StatusBadGateway && got.Status <= http.StatusGatewayTimeout {
		return // possibly generated by the balancer itself
	}
	want, err := fuzzing.ReadResponse(bufio.NewReader(bytes.NewReader(payload)), method)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("%s: backend sent truncated response %q; client received a complete one", method, payload)
	}
	if got.Status != want.Status {
		t.Errorf("%s: backend sent %q; client received status %d, want %d", method, payload, got.Status, want.Status)
	}
	if !bytes.Equal(got.Body, want.Body) {
		t.Errorf("%s: backend sent %q; client received body %q, want %q", method, payload, got.Body, want.Body)
	}
}
