package httpserver_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
)

func TestShutdownClosesIdleConnections(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits())
	used, unused := s.dial(t), s.dial(t)
	used.send(quickGet)
	used.want("quick")

	if err := s.shutdown(); err != nil {
		t.Fatal(err)
	}

	used.wantEnd()
	unused.wantEnd()
	if err := <-s.ended; err != nil {
		t.Error(err)
	}
}

// Connections that are still in the accept queue when Shutdown is called must be served.
func TestShutdownServesWaitingConnections(t *testing.T) {
	t.Parallel()
	for range 20 {
		s := start(t, httpserver.DefaultLimits())
		first := s.dial(t)
		first.send(quickGet)
		first.want("quick") // ensures that Serve is running

		all := make([]*client, 20)
		for i := range all {
			all[i] = s.dial(t)
			all[i].send(quickGet)
		}
		if err := s.shutdown(); err != nil {
			t.Fatal(err)
		}

		for _, c := range all {
			c.want("quick")
			c.wantEnd()
		}
	}
}

func TestDrainAnnouncesTheEnd(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits())
	requests := []string{quickGet, slowGet, waitGet, putAbc}
	var all []*client
	for range requests {
		c := s.dial(t)
		c.send(quickGet)
		c.want("quick")
		all = append(all, c)
	}
	pipelining := s.dial(t)
	pipelining.send(quickGet)
	pipelining.want("quick")

	s.Drain()
	pipelining.send(quickGet + slowGet + quickGet) // the first response closes the connection, so the client must resend the rest
	pipelining.want("quick")
	pipelining.wantEnd()

	for i, request := range requests {
		all[i].send(request)
		if request == waitGet {
			s.answer("at last")
		}

		got := all[i].readAll()
		what := fmt.Sprintf("response to %q", request)
		wantPrefix(t, what, got, "HTTP/1.1 200")
		wantContains(t, what, got, "Connection: close")
	}
}

func TestShutdownWaitsForResponses(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits())
	c := s.dial(t)
	c.send(waitGet)
	<-s.waits

	down := make(chan error, 1)
	go func() { down <- s.shutdown() }()
	if err := <-s.ended; err != nil { // wait for the server to stop accepting
		t.Errorf("Serve = %v, want nil", err)
	}
	select {
	case err := <-down:
		t.Fatalf("Shutdown returned %v while a request was still in flight", err)
	case <-time.After(100 * time.Millisecond):
	}

	s.let <- "at last"
	c.want("at last")
	c.wantEnd()
	if err := <-down; err != nil {
		t.Error(err)
	}
}

// Close disconnects clients immediately but waits for their handlers.
func TestCloseDisconnectsClients(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits())
	c := s.dial(t)
	c.send(waitGet)
	<-s.waits

	closed := make(chan error, 1)
	go func() { closed <- s.Close() }()
	if b, err := c.in.ReadByte(); err == nil {
		t.Errorf("read %q after Close, want a closed connection", b)
	}
	select {
	case err := <-closed:
		t.Fatalf("Close did not wait for the handler: %v", err)
	case <-time.After(50 * time.Millisecond):
	}

	s.let <- "too late"
	if err := <-closed; err != nil {
		t.Error(err)
	}
	if err := s.shutdown(); err != nil {
		t.Errorf("Shutdown after Close = %v, want nil", err)
	}
}
