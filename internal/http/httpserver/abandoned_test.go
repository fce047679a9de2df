package httpserver_test

import (
	"fmt"
	"io"
	"net"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/test/harness"
)

// longWait is longer than a request may wait without a check of its client. Its end is the condition
// that these tests wait for.
const longWait = 150 * time.Millisecond

// A write is dropped if it has waited where the server could not see it, and its client has left.
// The clients close only their sending halves, so that they can read the responses.
func TestAbandonedWriteIsDropped(t *testing.T) {
	t.Parallel()
	const deleteA = "DELETE /a HTTP/1.1\r\nHost: x\r\n\r\n"
	const longBytes = 256 << 10 // fits into the client's socket, but not into the server's
	for name, tc := range map[string]struct {
		request   string
		stays     bool
		isDropped bool
	}{
		"write":             {request: putAbc, isDropped: true},
		"without a body":    {request: deleteA, isDropped: true},
		"long body":         {request: putHead + strconv.Itoa(longBytes) + "\r\n\r\n" + repeat("a", longBytes), isDropped: true},
		"read":              {request: slowGet},
		"client that stays": {request: putAbc, stays: true},
	} {
		for _, place := range []string{"accept queue", "pipeline"} {
			t.Run(name+" in the "+place, func(t *testing.T) {
				t.Parallel()
				ln, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				s := &testServer{t: t, addr: ln.Addr().String(), waits: make(chan struct{}), let: make(chan string)}
				s.Server = httpserver.New(ln, httpserver.Config{Limits: httpserver.DefaultLimits()}, testLog(t))
				defer s.Close()
				serve := func() { _ = s.Serve((*handler)(s)) } // a failure shows in the response
				c := s.dial(t)
				if place == "pipeline" {
					go serve()
					c.send(waitGet)
				}
				if err := c.SetWriteBuffer(2 * longBytes); err != nil {
					t.Fatal(err)
				}
				c.send(tc.request)
				if !tc.stays {
					_ = c.CloseWrite() // a failure shows in the response
				}
				<-time.After(longWait)
				if place == "pipeline" {
					s.answer("first")
					c.want("first")
				} else {
					go serve()
				}
				if !tc.isDropped {
					c.read()
					return
				}
				got, _ := io.ReadAll(c.in)
				if !strings.Contains(string(got), `"client_left"`) || !strings.Contains(string(got), "Executed: false") {
					t.Errorf("got %.200q, want client_left for a request that was not executed", got)
				}
			})
		}
	}
}

// idleEnder is a listener whose connections were ended as idle just as their request arrived, which is
// what can happen during a shutdown.
type idleEnder struct{ *net.TCPListener }

func (l idleEnder) Accept() (net.Conn, error) {
	c, err := l.AcceptTCP()
	if err != nil {
		return nil, err
	}
	return c, c.CloseRead()
}

// The server must not mistake its own half-close for the client's, and must still notice the client's.
func TestWriteOnAConnectionThatTheServerIsEnding(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		harness.Skip(t, "only Linux reports the state of a connection")
	}
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	s := &testServer{t: t, addr: ln.Addr().String()}
	s.Server = httpserver.New(idleEnder{ln}, httpserver.Config{Limits: httpserver.DefaultLimits()}, testLog(t))
	defer s.Close()
	stays := s.dial(t)
	stays.send(putAbc)
	leaves := s.dial(t)
	leaves.send(putAbc)
	_ = leaves.CloseWrite() // a failure shows in the response
	<-time.After(longWait)
	go func() { _ = s.Serve((*handler)(s)) }() // a failure shows in the responses
	stays.want("served /put abc")
	if got, _ := io.ReadAll(leaves.in); !strings.Contains(string(got), `"client_left"`) {
		t.Errorf("got %.200q, want client_left for the client that left", got)
	}
}

// A client such as "nc -N" closes its sending half right after its write, and waits for the response.
func TestHalfClosedWriteIsServedAtOnce(t *testing.T) {
	t.Parallel()
	harness.RequireArrivalTimes(t)
	s := start(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			for !x.Conn().HasLeft() {
				runtime.Gosched()
			}
			respond(x, fmt.Sprint("error ", x.BufferAll()))
		}
	})
	harness.Until(t, "a write that does not wait", func() bool { // on a busy machine, it may wait
		c := s.dial(t)
		c.send(putAbc)
		_ = c.CloseWrite() // a failure shows in the response
		got, _ := io.ReadAll(c.in)
		return strings.HasSuffix(string(got), "error <nil>")
	})
}

// A long body waits in the client's socket while the server does not read. Its last data then arrive
// without a delay, although the client has left long ago.
func TestAbandonedWriteWithAStalledBody(t *testing.T) {
	t.Parallel()
	const longBytes = 256 << 10 // fits into the client's socket, but not into the server's
	hasHead, hasLeft := make(chan struct{}), make(chan struct{})
	s := start(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			close(hasHead)
			<-hasLeft
			respond(x, fmt.Sprint("error ", x.BufferAll()))
		}
	})
	c := s.dial(t)
	if err := c.SetWriteBuffer(2 * longBytes); err != nil {
		t.Fatal(err)
	}
	c.send(putHead + strconv.Itoa(longBytes) + "\r\n\r\n")
	<-hasHead
	c.send(repeat("a", longBytes))
	_ = c.CloseWrite() // a failure shows in the response
	<-time.After(longWait)
	close(hasLeft)
	if got, _ := io.ReadAll(c.in); !strings.Contains(string(got), httpserver.ErrClientLeft.Message) {
		t.Errorf("got %.200q, want client_left", got)
	}
}
