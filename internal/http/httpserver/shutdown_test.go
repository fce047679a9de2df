package httpserver_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
)

func TestShutdownClosesIdleConnections(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	used, unused := s.dial(t), s.dial(t)
	used.send(quickGet)
	used.wantBodies("quick")

	if err := s.shutdown(); err != nil {
		t.Fatal(err)
	}

	used.wantEOF()
	unused.wantEOF()
	if err := <-s.serveErr; err != nil {
		t.Error(err)
	}
}

// Connections that are still in the accept queue when Shutdown is called must be served.
func TestConnectionsInAcceptQueueAreServedDuringShutdown(t *testing.T) {
	t.Parallel()
	for range 20 {
		s := startServer(t, httpserver.DefaultLimits())
		first := s.dial(t)
		first.send(quickGet)
		first.wantBodies("quick") // ensures that Serve is running

		clients := make([]*client, 20)
		for i := range clients {
			clients[i] = s.dial(t)
			clients[i].send(quickGet)
		}
		if err := s.shutdown(); err != nil {
			t.Fatal(err)
		}

		for _, c := range clients {
			c.wantBodies("quick")
			c.wantEOF()
		}
	}
}

func TestDrainingServerSendsConnectionCloseHeader(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	requests := []string{quickGet, echoGet, waitGet, putAbc}
	var clients []*client
	for range requests {
		c := s.dial(t)
		c.send(quickGet)
		c.wantBodies("quick")
		clients = append(clients, c)
	}
	pipelining := s.dial(t)
	pipelining.send(quickGet)
	pipelining.wantBodies("quick")

	s.Drain()
	pipelining.send(quickGet + echoGet + quickGet) // the first response closes the connection, so the client must resend the rest
	pipelining.wantBodies("quick")
	pipelining.wantEOF()

	for i, request := range requests {
		clients[i].send(request)
		if request == waitGet {
			s.unblock("at last")
		}

		got := clients[i].readAll()
		what := fmt.Sprintf("response to %q", request)
		wantPrefix(t, what, got, "HTTP/1.1 200")
		wantContains(t, what, got, "Connection: close")
	}
}

func TestShutdownWaitsForInFlightRequests(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	c := s.dial(t)
	c.send(waitGet)
	<-s.blocked

	shutdownErr := make(chan error, 1)
	go func() { shutdownErr <- s.shutdown() }()
	if err := <-s.serveErr; err != nil { // wait for the server to stop accepting
		t.Errorf("Serve returned %v during Shutdown, want nil", err)
	}
	select {
	case err := <-shutdownErr:
		t.Fatalf("Shutdown returned %v while a request was still in flight", err)
	case <-time.After(100 * time.Millisecond):
	}

	s.release <- "at last"
	c.wantBodies("at last")
	c.wantEOF()
	if err := <-shutdownErr; err != nil {
		t.Error(err)
	}
}

// Close disconnects clients immediately but waits for their handlers.
func TestServerDisconnectsClientsWhenClosed(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	c := s.dial(t)
	c.send(waitGet)
	<-s.blocked

	closed := make(chan error, 1)
	go func() { closed <- s.Close() }()
	if b, err := c.in.ReadByte(); err == nil {
		t.Errorf("client read %q after the server was closed, want a closed connection", b)
	}
	select {
	case err := <-closed:
		t.Fatalf("Close did not wait for the handler: %v", err)
	case <-time.After(50 * time.Millisecond):
	}

	s.release <- "too late"
	if err := <-closed; err != nil {
		t.Error(err)
	}
	if err := s.shutdown(); err != nil {
		t.Errorf("Shutdown after Close = %v, want nil", err)
	}
}
