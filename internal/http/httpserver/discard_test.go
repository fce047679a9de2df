package httpserver_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/test/harness"
)

// These tests cover request bodies that the handler leaves unread.

// discardLimit is the documented time for which a response waits for an unread body.
const discardLimit = 250 * time.Millisecond

// unreadPutHead starts a request whose handler responds with "quick" and ignores the body.
const unreadPutHead = "PUT /quick HTTP/1.1\r\nHost: x\r\nContent-Length: "

// readQuick reads the response to unreadPutHead and reports whether it has "Connection: close".
func (c *client) readQuick() (closing bool) {
	c.t.Helper()
	resp, err := http.ReadResponse(c.in, nil)
	if err != nil {
		c.t.Fatalf("reading response: %v", err)
	}

	body, err := io.ReadAll(resp.Body)
	if err != nil {
		c.t.Fatalf("reading response body: %v", err)
	}
	if string(body) != "quick" {
		c.t.Fatalf("body = %q (status %d), want the handler's response", body, resp.StatusCode)
	}
	return resp.Close
}

// HAProxy 2.6 can forward less than Content-Length, and reuses the connection unless the response
// closes it. The server would then take the start of another client's request for the missing body.
func TestConnectionIsClosedIfUnreadBodyNeverArrives(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())

	for _, body := range []string{"", "ab"} {
		// A busy machine can delay any one response, so only the fastest has to be on time.
		harness.Eventually(t, "a prompt response", func() error {
			c := s.dial(t)
			defer c.Close()
			start := time.Now()
			c.send(unreadPutHead + "3\r\n\r\n" + body)
			closing := c.readQuick()
			elapsed := time.Since(start)

			if !closing {
				t.Fatalf("after %d of 3 bytes, the response has no Connection: close", len(body))
			}
			c.send("c" + quickGet) // must not be served
			c.wantEOF()

			if elapsed > 2*discardLimit {
				return fmt.Errorf("the response took %v, want about %v", elapsed, discardLimit)
			}
			return nil
		})
	}
}

// The time limit applies to the whole body, not to each read. The handler may have applied a write,
// and a proxy that gets no response may send it again.
func TestSlowUnreadBodyCannotHoldUpResponse(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	c := s.dial(t)
	c.send(unreadPutHead + "60000\r\n\r\n")

	var sender sync.WaitGroup
	defer sender.Wait()
	defer c.Close()
	sender.Go(func() {
		for range time.Tick(20 * time.Millisecond) {
			if _, err := c.Write([]byte("x")); err != nil {
				return
			}
		}
	})

	if !c.readQuick() {
		t.Error("the response has no Connection: close")
	}
}

// Many clients send the headers and the body in separate packets, and an error response should not
// cost them their connection.
func TestConnectionIsReusedIfUnreadBodyArrivesAfterHeaders(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())

	harness.Eventually(t, "a body to be sent in time", func() error {
		c := s.dial(t)
		defer c.Close()
		start := time.Now()
		c.sendParts(unreadPutHead+"3\r\n\r\n", "a", "bc")
		closing := c.readQuick()
		elapsed := time.Since(start)

		if closing && elapsed >= discardLimit {
			return fmt.Errorf("the connection was closed after %v", elapsed)
		}
		if closing {
			t.Fatalf("the connection was closed after %v, want the server to wait %v for the body", elapsed, discardLimit)
		}

		c.send(putAbc)
		c.wantBodies("served /put abc")
		return nil
	})
}

func TestHijackedConnectionReceivesUnreadBody(t *testing.T) {
	t.Parallel()
	hijacked := make(chan net.Conn, 1)
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) { x.Hijack(t.Context(), hijacked, nil) }
	})

	c := s.dial(t)
	c.send(putHead + "6\r\n\r\nabc")
	var conn net.Conn
	select {
	case conn = <-hijacked:
		defer conn.Close()
	case <-time.After(harness.WaitTimeout):
		t.Fatal("timed out waiting for the hijacked connection")
	}
	c.send("def")
	_ = c.CloseWrite()

	got, err := io.ReadAll(conn)
	if err != nil {
		t.Fatalf("reading from the hijacked connection: %v", err)
	}
	if want := "abcdef"; string(got) != want {
		t.Errorf("the handler received %q, want %q", got, want)
	}
}

// The handler may have applied a write, so its response must survive a flood of new connections.
func TestConnectionIsNotEvictedWhileResponseWaitsForBody(t *testing.T) {
	t.Parallel()
	l := httpserver.DefaultLimits()
	l.Conns = 1

	// The connection can be evicted until the handler returns, which a busy machine may delay.
	var err error
	for range 5 {
		s := startServer(t, l)
		c := s.dial(t)
		c.send("PUT /wait HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\n")
		s.unblock("applied")
		s.dial(t)

		if err = checkBody(c.in, "applied"); err == nil {
			return
		}
	}
	t.Errorf("the response was lost on every attempt: %v", err)
}
