package httpserver_test

import (
	"context"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/http/httpserver"
)

// startSuspendingServer starts a server that suspends each request once, then responds with the
// target and the value of the last header.
func startSuspendingServer(t *testing.T, wait func(context.Context)) *testServer {
	t.Helper()
	return startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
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

func TestResponsesStayInOrderWhenHandlerSuspendsRequests(t *testing.T) {
	t.Parallel()
	s := startSuspendingServer(t, func(context.Context) {})
	c := s.dial(t)
	large := strings.Repeat("l", 9000) // two of these overflow the read buffer
	var requests string
	var responses []string
	for range 100 { // more than maxResuming
		requests += "GET /a HTTP/1.1\r\nHost: x\r\nX: " + large + "\r\n\r\n" + quickGet + "GET /b HTTP/1.1\r\nHost: y\r\n\r\n"
		responses = append(responses, "/a "+large, "quick", "/b y")
	}

	go func() { _, _ = c.Write([]byte(requests + "GET /last HTTP/1.0\r\n\r\n")) }()
	c.wantBodies(responses...)
	c.wantBodies("/last")
	c.wantEOF()
}

func TestSuspendedRequestIsCancelledIfClientDisconnects(t *testing.T) {
	t.Parallel()
	started := make(chan struct{})
	s := startSuspendingServer(t, func(ctx context.Context) {
		close(started)
		<-ctx.Done()
	})
	c := s.dial(t)
	c.send("GET /a HTTP/1.1\r\nHost: x\r\n\r\n")
	<-started

	_ = c.Close()
	if err := s.shutdown(); err != nil {
		t.Errorf("Shutdown = %v, want nil; the suspended request was not cancelled", err)
	}
}

// A short wait can finish while fasthttp's goroutine is still running.
func TestHandlerCanSuspendManyRequestsConcurrently(t *testing.T) {
	t.Parallel()
	s := startSuspendingServer(t, func(context.Context) {})
	clients := make([]*client, 50)
	for i := range clients {
		clients[i] = s.dial(t)
	}

	for range 100 {
		for _, c := range clients {
			c.send("GET /a HTTP/1.1\r\nHost: x\r\n\r\n")
		}
		for _, c := range clients {
			c.wantBodies("/a x")
		}
	}
}

func TestOnlyFewRequestsCanBlock(t *testing.T) {
	t.Parallel()
	limits := httpserver.DefaultLimits()
	limits.Conns = 8 // leaves room for one
	blocked := make(chan struct{})
	s := startServer(t, limits, func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			wait := func(ctx context.Context) {
				close(blocked)
				<-ctx.Done()
			}
			if !x.Block(wait) {
				respond(x, "no room")
			}
		}
	})

	first, second := s.dial(t), s.dial(t)
	first.send("GET /a HTTP/1.1\r\nHost: x\r\n\r\n")
	<-blocked
	second.send("GET /a HTTP/1.1\r\nHost: x\r\n\r\n")
	second.wantBodies("no room")

	_, _ = first.Close(), second.Close()
	if err := s.shutdown(); err != nil {
		t.Errorf("Shutdown = %v, want nil; the blocked request was not cancelled", err)
	}
}
