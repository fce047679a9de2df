package httpserver_test

import (
	"bytes"
	"io"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/http/httpserver"
)

// A hookedListener calls beforeWrite for each write to a connection. An error fails that write.
type hookedListener struct {
	smallBufferListener
	beforeWrite func([]byte) error
}

func (l hookedListener) Accept() (net.Conn, error) {
	c, err := l.smallBufferListener.Accept()
	if err != nil {
		return nil, err
	}
	return hookedConn{c.(*net.TCPConn), l.beforeWrite}, nil
}

type hookedConn struct {
	*net.TCPConn
	beforeWrite func([]byte) error
}

func (c hookedConn) Write(p []byte) (int, error) {
	if err := c.beforeWrite(p); err != nil {
		return 0, err
	}
	return c.TCPConn.Write(p)
}

// startChunkServer starts a server that streams the given parts, and ignores any errors in doing so.
func startChunkServer(t *testing.T, beforeWrite func([]byte) error, parts ...string) *testServer {
	t.Helper()
	write := func(w io.Writer) error {
		for _, part := range parts {
			_, _ = io.WriteString(w, part)
		}
		return nil
	}

	return startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.beforeWrite = beforeWrite
		s.serve = func(x *httpserver.Exchange) { x.Send(-1, write, func() {}) }
	})
}

func TestLargeChunkTakesOneWrite(t *testing.T) {
	t.Parallel()
	data := strings.Repeat("#", 0x10000)
	writes := make(chan string, 10)
	s := startChunkServer(t, func(p []byte) error {
		if bytes.Contains(p, []byte("#")) {
			writes <- string(p)
		}
		return nil
	}, data)

	// The chunk must also keep its place between the responses around it.
	c := s.dial(t)
	c.send(quickGet + echoGet + quickGet)
	for _, want := range []string{"quick", data, "quick"} {
		if got := c.readBody(); got != want {
			t.Fatalf("body = %.20q, want %.20q", got, want)
		}
	}

	if got, want := <-writes, "10000\r\n"+data+"\r\n"; got != want {
		t.Errorf("the chunk's first write has %d bytes, want all %d", len(got), len(want))
	}
}

func TestNothingFollowsFailedChunk(t *testing.T) {
	t.Parallel()
	s := startChunkServer(t, func(p []byte) error {
		if bytes.Contains(p, []byte("lost")) {
			return os.ErrDeadlineExceeded
		}
		return nil
	}, "first", "lost", "last")

	c := s.dial(t)
	c.send(echoGet)
	_ = c.CloseWrite()
	all, _ := io.ReadAll(c.in) // a reset would do as well as a close

	_, got, _ := strings.Cut(string(all), "\r\n\r\n")
	if want := "5\r\nfirst\r\n"; got != want {
		t.Errorf("encoded body = %q, want %q", got, want)
	}
}
