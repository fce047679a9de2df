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

// staleDelay is long enough for the server to consider a request delayed. These tests have to sleep
// because elapsed time is the condition under test.
const staleDelay = 150 * time.Millisecond

// A write is dropped if its client disconnects while it is queued ahead of the server. The clients
// only half-close, so that they can still read the response.
func TestQueuedWriteIsDroppedIfClientDisconnects(t *testing.T) {
	t.Parallel()
	const deleteA = "DELETE /a HTTP/1.1\r\nHost: x\r\n\r\n"
	const bodySize = 256 << 10 // fits in the client's socket buffer but not the server's
	for name, tc := range map[string]struct {
		request     string
		connected   bool
		wantDropped bool
	}{
		"write":                {request: putAbc, wantDropped: true},
		"write without a body": {request: deleteA, wantDropped: true},
		"large write":          {request: putHead + strconv.Itoa(bodySize) + "\r\n\r\n" + repeat("a", bodySize), wantDropped: true},
		"read":                 {request: echoGet},
		"connected client":     {request: putAbc, connected: true},
	} {
		for _, queue := range []string{"accept queue", "pipeline"} {
			t.Run(name+" in the "+queue, func(t *testing.T) {
				t.Parallel()
				ln, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				s := &testServer{t: t, addr: ln.Addr().String(), blocked: make(chan struct{}), release: make(chan string)}
				s.Server = httpserver.New(ln, httpserver.Config{Limits: httpserver.DefaultLimits()}, testLog(t))
				defer s.Close()
				serve := func() { _ = s.Serve((*testHandler)(s)) } // an error would fail the checks below

				c := s.dial(t)
				if queue == "pipeline" {
					go serve()
					c.send(waitGet)
				}
				if err := c.SetWriteBuffer(2 * bodySize); err != nil {
					t.Fatal(err)
				}
				c.send(tc.request)
				if !tc.connected {
					_ = c.CloseWrite() // an error would fail the checks below
				}

				<-time.After(staleDelay)
				if queue == "pipeline" {
					s.unblock("first")
					c.wantBodies("first")
				} else {
					go serve()
				}

				if !tc.wantDropped {
					c.readBody()
					return
				}
				got, _ := io.ReadAll(c.in)
				wantContains(t, "response", string(got), `"client_left"`, "Executed: false")
			})
		}
	}
}

// closeReadListener shuts down the read side of each accepted connection. This simulates Shutdown
// closing an idle connection just as a request arrives.
type closeReadListener struct{ *net.TCPListener }

func (l closeReadListener) Accept() (net.Conn, error) {
	c, err := l.AcceptTCP()
	if err != nil {
		return nil, err
	}
	return c, c.CloseRead()
}

// The server must not mistake its own half-close for the client's, and must still notice the client's.
func TestServerDoesNotTreatItsOwnHalfCloseAsDisconnect(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		harness.Skip(t, "only Linux reports the state of a connection")
	}

	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	s := &testServer{t: t, addr: ln.Addr().String()}
	s.Server = httpserver.New(closeReadListener{ln}, httpserver.Config{Limits: httpserver.DefaultLimits()}, testLog(t))
	defer s.Close()

	connected := s.dial(t)
	connected.send(putAbc)
	disconnected := s.dial(t)
	disconnected.send(putAbc)
	_ = disconnected.CloseWrite() // an error would fail the checks below
	<-time.After(staleDelay)

	go func() { _ = s.Serve((*testHandler)(s)) }() // an error would fail the checks below
	connected.wantBodies("served /put abc")
	if got, _ := io.ReadAll(disconnected.in); !strings.Contains(string(got), `"client_left"`) {
		t.Errorf("response to the disconnected client = %.200q, want it to contain the error code client_left", got)
	}
}

// Clients such as "nc -N" half-close right after sending a request and then wait for the response.
func TestImmediateHalfCloseDoesNotCancelWrite(t *testing.T) {
	t.Parallel()
	harness.RequireArrivalTimes(t)
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			for !x.Conn().ClientGone() {
				runtime.Gosched()
			}
			respond(x, fmt.Sprint("error ", x.BufferAll()))
		}
	})

	// Retry, because a busy machine can delay the write enough for it to be dropped.
	harness.Until(t, "a write from a half-closed client to be served", func() bool {
		c := s.dial(t)
		c.send(putAbc)
		_ = c.CloseWrite() // an error would fail the checks below
		got, _ := io.ReadAll(c.in)
		return strings.HasSuffix(string(got), "error <nil>")
	})
}

// A large body stalls in the client's socket while the server isn't reading. When the rest finally
// arrives, it looks fresh even though the client disconnected long ago.
func TestStalledUploadIsDroppedIfClientHasDisconnected(t *testing.T) {
	t.Parallel()
	const bodySize = 256 << 10 // fits in the client's socket buffer but not the server's
	headersRead, clientGone := make(chan struct{}), make(chan struct{})
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			close(headersRead)
			<-clientGone
			respond(x, fmt.Sprint("error ", x.BufferAll()))
		}
	})

	c := s.dial(t)
	if err := c.SetWriteBuffer(2 * bodySize); err != nil {
		t.Fatal(err)
	}
	c.send(putHead + strconv.Itoa(bodySize) + "\r\n\r\n")
	<-headersRead
	c.send(repeat("a", bodySize))
	_ = c.CloseWrite() // an error would fail the checks below
	<-time.After(staleDelay)
	close(clientGone)

	if got, _ := io.ReadAll(c.in); !strings.Contains(string(got), httpserver.ErrClientGone.Message) {
		t.Errorf("response to the abandoned upload = %.200q, want it to contain the error code client_left", got)
	}
}
