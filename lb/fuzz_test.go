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

// fuzzed starts a balancer with short waits and one backend, which always leads.
func fuzzed(f *testing.F, serve func(net.Conn, *bufio.Reader)) *proxy {
	f.Helper()
	addr := rawBackend(f, serve)
	cfg := small(foreign(f, addr))
	// The function exchange closes the sending half, so no timeout passes.
	lb.Tune(&cfg).Limits.HeaderTimeout, lb.Tune(&cfg).Limits.BodyTimeout = deadline, deadline
	cfg.HoldTimeout = 20 * time.Millisecond
	p := start(f, cfg)
	p.settled(f, 1, addr)
	return p
}

// arrivals has the requests that a backend has received.
type arrivals struct {
	mu       sync.Mutex
	requests []fuzzing.Request
	problems []string
}

// serve reads requests strictly, and records invalid ones. A request may be incomplete if its
// client, or the balancer, has given it up.
func (a *arrivals) serve(c net.Conn, r *bufio.Reader) {
	for {
		q, err := fuzzing.ReadRequest(r)
		a.mu.Lock()
		switch {
		case errors.Is(err, fuzzing.ErrMalformed):
			a.problems = append(a.problems, fmt.Sprintf("%v: %+v", err, q))
		case err == nil && r.Buffered() > 0:
			a.problems = append(a.problems, fmt.Sprintf("%d bytes behind %+v", r.Buffered(), q))
		case err == nil:
			a.requests = append(a.requests, q)
		}
		a.mu.Unlock()
		if err != nil {
			return
		}
		said := okResponse
		if q.Method == http.MethodHead {
			said = strings.TrimSuffix(okResponse, "ok")
		}
		if _, err := io.WriteString(c, said); err != nil {
			return
		}
	}
}

// take returns the requests and problems since the last call.
func (a *arrivals) take() ([]fuzzing.Request, []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	requests, problems := a.requests, a.problems
	a.requests, a.problems = nil, nil
	return requests, problems
}

// Whatever a client sends, the backend gets only complete requests, which the parser of the
// standard library finds in the same data and order. They have no headers that only the balancer
// may set. The client gets responses.
func FuzzForward(f *testing.F) {
	for _, in := range []string{
		"GET /a HTTP/1.1\r\nHost: x\r\n\r\nPOST /b HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nIdempotency-Key: 1\r\n\r\nabcGET /c HTTP/1.1\r\nHost: x:80\r\nConnection: keep-alive\r\n\r\n",
		"DELETE /a HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\nGET /b HTTP/1.1\r\nHost: x\r\nX-Forwarded-For: 9.9.9.9\r\nKeep-Alive: 1\r\n\r\n",
		"GET /kv/a?b=c HTTP/1.1\r\nHost: x\r\nConnection: close, X-Own\r\nX-Own: 1\r\nDengine-Min-Index: 0000000000000000000000000007\r\n\r\n",
		"PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabcGET /b HTTP/1.1\r\nHost: x\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3;a=b\r\nabc\r\n0\r\n\r\nHEAD /b HTTP/1.1\r\nHost: x\r\n\r\n",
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
	got := new(arrivals)
	p := fuzzed(f, got.serve)
	f.Fuzz(func(t *testing.T, in []byte) {
		out := exchange(t, p, in)
		requests, problems := got.take()
		for _, why := range problems {
			t.Errorf("%q: the backend got %s", in, why)
		}
		checkForwarded(t, in, requests)
		for _, a := range fuzzing.Answers(t, in, out) {
			reads := slices.Contains([]string{http.MethodGet, http.MethodHead, http.MethodOptions}, a.To.Method)
			if a.Status >= 400 && !reads && a.Header.Get("Dengine-Outcome") == "" {
				t.Errorf("%q: the write has no outcome: %+v", in, a)
			}
		}
	})
}

// dialed counts the connections of newClient.
var dialed atomic.Uint32

// newClient returns a dialer with a client address of its own.
func newClient(t testing.TB) *net.Dialer {
	t.Helper()
	n := dialed.Add(1)
	ip := net.IPv4(127, 1, byte(n>>8), byte(n))
	harness.RequireAddress(t, ip.String())
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: ip}}
}

// exchange sends bytes to a balancer over a new connection, and returns all that comes back. Each
// connection has a client address of its own, because the ports of an address are not free again
// for a minute.
func exchange(t testing.TB, p *proxy, in []byte) []byte {
	c, err := newClient(t).Dial("tcp", p.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(deadline)); err != nil {
		t.Fatal(err)
	}
	_, _ = c.Write(in) // fails if the balancer has responded and closed the connection
	_ = c.(*net.TCPConn).CloseWrite()
	out, err := io.ReadAll(c) // may end with a reset after the response
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("%q: the connection never ends, after %q", in, out)
	}
	return out
}

// checkForwarded checks that the client has sent each request that arrived.
func checkForwarded(t *testing.T, in []byte, arrived []fuzzing.Request) {
	t.Helper()
	r := bufio.NewReader(bytes.NewReader(in))
	for _, q := range arrived {
		if why := improper(q.Header); why != "" {
			t.Errorf("%q: the backend got %s: %+v", in, why, q)
		}
		for {
			sent, err := fuzzing.ReadRequest(r)
			if errors.Is(err, fuzzing.ErrMalformed) {
				return // another parser may read the rest differently
			}
			if err != nil {
				t.Errorf("%q: the backend got %+v, which the client has not sent", in, q)
				return
			}
			if q.Method == sent.Method && q.Target == sent.Target && bytes.Equal(q.Body, sent.Body) && (q.Host == sent.Host || sent.Host == "") {
				break
			}
		}
	}
}

// improper returns what is wrong with the head of a forwarded request, or "".
func improper(h http.Header) string {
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
		return "headers of another hop"
		// The address of the test's clients.
	case len(h["X-Forwarded-For"]) != 1 || !strings.HasPrefix(h.Get("X-Forwarded-For"), "127."):
		return "a forged address"
	}
	return ""
}

// Whatever a backend sends, the client gets one response and nothing behind it. If that response is
// complete, it is an error of the balancer, or what the parser of the standard library finds in the
// same data.
func FuzzAnswer(f *testing.F) {
	for method, answer := range []string{
		"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokHTTP/1.1 200 OK\r\n\r\n",
		"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 Fine\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\nok\r\n0\r\nA: b\r\n\r\n",
		"HTTP/1.1 200 OK\r\nConnection: X-Own\r\nX-Own: 1\r\nKeep-Alive: 5\r\n\r\nup to the end",
		"HTTP/1.0 304 Not Modified\r\nContent-Length: 5\r\n\r\n",
		"HTTP/1.1 204 No Content\r\n\r\nx",
		"HTTP/1.1 200 OK\r\nContent-Length: 70000\r\n\r\nbroken off",
		"HTTP/1.1 503 No\r\nDengine-Node: n1\r\nDengine-Outcome: not-applied\r\nContent-Length: 22\r\n\r\n" + `{"error":"not_leader"}`,
		"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
	} {
		f.Add(byte(method), []byte(answer))
	}
	var answer atomic.Pointer[[]byte]
	p := fuzzed(f, func(c net.Conn, r *bufio.Reader) {
		if _, err := fuzzing.ReadRequest(r); err == nil {
			_, _ = c.Write(*answer.Load())
		}
	})
	methods := []string{http.MethodGet, http.MethodPut, http.MethodHead}
	f.Fuzz(func(t *testing.T, which byte, in []byte) {
		answer.Store(&in)
		method := methods[int(which)%len(methods)]
		request := method + " /x HTTP/1.1\r\nHost: x\r\n\r\n"
		if method == http.MethodPut {
			request = method + " /x HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\na"
		}
		checkResponse(t, method, in, exchange(t, p, []byte(request)))
	})
}

// checkResponse compares what the backend has sent with what the client has received.
func checkResponse(t *testing.T, method string, said, out []byte) {
	t.Helper()
	r := bufio.NewReader(bytes.NewReader(out))
	got, err := fuzzing.ReadAnswer(r, method)
	if got.Status == 0 {
		t.Fatalf("%s is answered %q, of which the client gets %q: %v", method, said, out, err)
	}
	if err != nil {
		return // the client notices that the response is incomplete
	}
	if rest, _ := io.ReadAll(r); len(rest) > 0 {
		t.Errorf("%s is answered %q, and behind its answer the client gets %q", method, said, rest)
	}
	for _, name := range []string{"Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Upgrade"} {
		if got.Header.Get(name) != "" {
			t.Errorf("%s is answered %q, of which the client gets %s", method, said, name)
		}
	}
	if got.Status >= http.StatusBadGateway && got.Status <= http.StatusGatewayTimeout {
		return // may be an error of the balancer
	}
	want, err := fuzzing.ReadAnswer(bufio.NewReader(bytes.NewReader(said)), method)
	if got.Status != want.Status || !bytes.Equal(got.Body, want.Body) || errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("%s is answered %q: %+v (%v); the client gets %+v", method, said, want, err, got)
	}
}
