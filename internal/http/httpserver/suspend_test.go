package httpserver_test

import (
	"context"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/http/httpserver"
)

// startSuspendingServer starts a server that suspends each request once, then responds with the
// target and the value of the last header.
func suspending(t *testing.T, wait func(context.Context)) *testServer {
	t.Helper()
	return start(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			if !x.IsResumed() {
				x.Suspend(wait)
				return
			}

			body := string(x.Head.Target)
			if n := len(x.Head.Fields); n > 0 {
				body += " " + string(x.Head.Fields[n-1].Value)
			}
			respond(x, body)
		}
	})
}

func TestSuspendedRequestsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	s := suspending(t, func(context.Context) {})
	c := s.dial(t)
	long := strings.Repeat("l", 9000) // two of these overflow the read buffer
	var requests string
	var responses []string
	for range 100 { // more than maxResuming
		requests += "GET /a HTTP/1.1\r\nHost: x\r\nX: " + long + "\r\n\r\n" + quickGet + "GET /b HTTP/1.1\r\nHost: y\r\n\r\n"
		responses = append(responses, "/a "+long, "quick", "/b y")
	}

	go func() { _, _ = c.Write([]byte(requests + "GET /last HTTP/1.0\r\n\r\n")) }()
	c.want(responses...)
	c.want("/last")
	c.wantEnd()
}

func TestWaitOfASuspendedRequestEndsWithItsClient(t *testing.T) {
	t.Parallel()
	began := make(chan struct{})
	s := suspending(t, func(ctx context.Context) {
		close(began)
		<-ctx.Done()
	})
	c := s.dial(t)
	c.send("GET /a HTTP/1.1\r\nHost: x\r\n\r\n")
	<-began

	_ = c.Close()
	if err := s.shutdown(); err != nil {
		t.Errorf("Shutdown = %v, want nil; the suspended request was not cancelled", err)
	}
}

// A short wait can finish while fasthttp's goroutine is still running.
func TestSuspendedRequestsOfManyConnections(t *testing.T) {
	t.Parallel()
	s := suspending(t, func(context.Context) {})
	clients := make([]*client, 50)
	for i := range clients {
		clients[i] = s.dial(t)
	}

	for range 100 {
		for _, c := range clients {
			c.send("GET /a HTTP/1.1\r\nHost: x\r\n\r\n")
		}
		for _, c := range clients {
			c.want("/a x")
		}
	}
}
