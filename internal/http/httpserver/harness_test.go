package httpserver_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/fuzzing"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
)

const (
	quickGet = "GET /quick HTTP/1.1\r\nHost: x\r\n\r\n"
	bigGet   = "GET /big HTTP/1.1\r\nHost: x\r\n\r\n"  // response overflows the socket buffer
	echoGet  = "GET /slow HTTP/1.1\r\nHost: x\r\n\r\n" // response echoes the target
	waitGet  = "GET /wait HTTP/1.1\r\nHost: x\r\n\r\n" // blocks until the test sends on testServer.release
	putHead  = "PUT /put HTTP/1.1\r\nHost: x\r\nContent-Length: "
	putAbc   = putHead + "3\r\n\r\nabc"
	bigBytes = 1 << 20
)

var bigBody = bytes.Repeat([]byte("b"), bigBytes)

// testServer is a Server that handles the requests defined above.
type testServer struct {
	*httpserver.Server
	t        testing.TB
	addr     string
	serveErr chan error // receives the result of Serve

	blocked chan struct{} // signalled when a /wait request blocks
	release chan string   // supplies the body for /wait; if nil, /wait does not block
	serve   func(*httpserver.Exchange)

	wantsBody func(*httpserver.Exchange) bool
	tls       *tls.Config
	tlsOnly   bool

	beforeWrite func([]byte) error // see hookedListener
}

// smallBufferListener keeps the kernel's send buffer below bigBytes. It configures each connection
// because not all kernels inherit the size from the listener.
type smallBufferListener struct{ *net.TCPListener }

func (l smallBufferListener) Accept() (net.Conn, error) {
	c, err := l.AcceptTCP()
	if err != nil {
		return nil, err
	}
	_ = c.SetWriteBuffer(64 << 10) // fails only if the client has already reset the connection
	return c, nil
}

func startServer(t testing.TB, l httpserver.Limits, configure ...func(*testServer)) *testServer {
	t.Helper()
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}

	s := &testServer{
		t:        t,
		addr:     ln.Addr().String(),
		serveErr: make(chan error, 1),
		blocked:  make(chan struct{}),
		release:  make(chan string),
	}
	for _, f := range configure {
		f(s)
	}

	var listener net.Listener = smallBufferListener{ln}
	if s.beforeWrite != nil {
		listener = hookedListener{smallBufferListener{ln}, s.beforeWrite}
	}
	config := httpserver.Config{Limits: l, WantsBody: s.wantsBody, TLS: s.tls, TLSOnly: s.tlsOnly}
	s.Server = httpserver.New(listener, config, testLog(t))

	go func() { s.serveErr <- s.Serve((*testHandler)(s)) }()
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

type testHandler testServer

func (h *testHandler) Serve(x *httpserver.Exchange) {
	switch target := string(x.Head.Target); {
	case target == "/quick":
		respond(x, "quick")
	case target == "/big":
		x.Response.SetBodyRaw(bigBody)
	case target == "/wait" && h.release == nil:
		respond(x, "at once")
	case target == "/wait":
		h.blocked <- struct{}{}
		respond(x, <-h.release)
	case h.serve != nil:
		h.serve(x)
	case target == "/panic":
		panic("deliberate panic")
	default:
		if p, failed := errors.AsType[*protocol.Problem](x.BufferAll()); failed {
			x.Reject(p)
			h.AddErrorHeaders(x, false)
			return
		}
		respond(x, "served "+target+" "+string(x.Body))
	}
}

func respond(x *httpserver.Exchange, body string) { x.Response.SetBodyString(body) }

func (h *testHandler) AddErrorHeaders(x *httpserver.Exchange, served bool) {
	x.Response.Header.Set("Executed", fmt.Sprint(served))
}

// client is a connection to a testServer.
type client struct {
	t testing.TB
	*net.TCPConn
	in *bufio.Reader
}

func (s *testServer) dial(t testing.TB) *client {
	t.Helper()
	return s.dialFrom(t, 1)
}

// dialFrom connects from the address 127.0.0.host.
func (s *testServer) dialFrom(t testing.TB, host byte) *client {
	t.Helper()
	var dialer net.Dialer
	// Don't bind to 127.0.0.1, which is the default anyway. A bound socket cannot reuse a port in
	// TIME_WAIT, so the fuzzer would run out of ports.
	if host != 1 {
		ip := net.IPv4(127, 0, 0, host)
		harness.RequireAddress(t, ip.String())
		dialer.LocalAddr = &net.TCPAddr{IP: ip}
	}

	c, err := dialer.Dial("tcp", s.addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(harness.WaitTimeout)); err != nil {
		t.Fatal(err)
	}
	return &client{t, c.(*net.TCPConn), bufio.NewReader(c)}
}

func (c *client) send(s string) {
	c.t.Helper()
	if _, err := io.WriteString(c.TCPConn, s); err != nil {
		c.t.Fatal(err)
	}
}

// sendParts pauses between the parts so that they arrive separately.
func (c *client) sendParts(parts ...string) {
	c.t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for i, part := range parts {
		if i > 0 {
			<-tick.C
		}
		c.send(part)
	}
}

// readBody reads a 200 response and returns its body. It then renews the connection's deadline, so
// that a long exchange doesn't time out while it is making progress.
func (c *client) readBody() string {
	c.t.Helper()
	resp, err := fuzzing.ReadResponse(c.in, "GET")
	if err != nil {
		c.t.Fatalf("reading response: %v", err)
	}
	_ = c.SetDeadline(time.Now().Add(harness.WaitTimeout)) // the next read reports any error

	if resp.Status != 200 {
		c.t.Fatalf("response status = %d, want 200; body: %.200q", resp.Status, resp.Body)
	}
	if _, err := time.Parse(time.RFC1123, resp.Header.Get("Date")); err != nil {
		c.t.Fatalf("invalid Date header: %v", err)
	}
	return string(resp.Body)
}

// readAll reads raw bytes until the server closes the connection.
func (c *client) readAll() string {
	c.t.Helper()
	got, err := io.ReadAll(c.in)
	if err != nil {
		c.t.Errorf("reading until EOF: %v (after %.200q)", err, got)
	}
	return string(got)
}

// wantStatus reads a response, checks its status and returns its body.
func (c *client) wantStatus(what string, want int) string {
	c.t.Helper()
	resp, err := fuzzing.ReadResponse(c.in, "GET")
	if err != nil {
		c.t.Errorf("%s: reading response: %v", what, err)
	} else if resp.Status != want {
		c.t.Errorf("%s: status = %d, want %d", what, resp.Status, want)
	}
	return string(resp.Body)
}

// wantBodies reads one response for each of the given bodies and checks that they match.
func (c *client) wantBodies(bodies ...string) {
	c.t.Helper()
	for i, body := range bodies {
		if got := c.readBody(); got != body {
			c.t.Fatalf("response %d: body = %.40q, want %.40q", i, got, body)
		}
	}
}

// wantEOF checks that the server closes the connection.
func (c *client) wantEOF() {
	c.t.Helper()
	if b, err := c.in.ReadByte(); err != io.EOF {
		c.t.Fatalf("ReadByte = %q, %v; want the server to close the connection", b, err)
	}
}

func wantPrefix(t testing.TB, what, got, want string) {
	t.Helper()
	if !strings.HasPrefix(got, want) {
		t.Errorf("%s = %.500q, want prefix %q", what, got, want)
	}
}

func wantContains(t testing.TB, what, got string, substrings ...string) {
	t.Helper()
	for _, want := range substrings {
		if !strings.Contains(got, want) {
			t.Errorf("%s = %.500q, want it to contain %q", what, got, want)
		}
	}
}

// checkBody reads a response and returns an error unless its body is want.
func checkBody(in *bufio.Reader, want string) error {
	resp, err := fuzzing.ReadResponse(in, "GET")
	if err != nil {
		return fmt.Errorf("reading response: %w", err)
	}
	if string(resp.Body) != want {
		return fmt.Errorf("body = %.60q (status %d), want %.60q", resp.Body, resp.Status, want)
	}
	return nil
}

func (s *testServer) shutdown() error {
	ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
	defer cancel()
	return s.Shutdown(ctx)
}

// unblock waits for a /wait request and makes it respond with body.
func (s *testServer) unblock(body string) {
	s.t.Helper()
	select {
	case <-s.blocked:
		s.release <- body
	case <-time.After(harness.WaitTimeout):
		s.t.Fatal("timed out waiting for a /wait request to reach the handler")
	}
}

func repeat(s string, n int) string { return strings.Repeat(s, n) }

// testLog returns a logger that prints only errors. These indicate a bug unless the test provoked
// them.
func testLog(t testing.TB) *zap.Logger {
	return zaptest.NewLogger(t, zaptest.Level(zap.ErrorLevel))
}
