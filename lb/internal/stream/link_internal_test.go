package stream

import (
	"net"
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
)

// A backend that crashes ends its connections, and may accept another one before it stops
// listening. The first bytes of that client must not be lost there.
func TestCrashLosesNoBytes(t *testing.T) {
	backend := new(routing.Backend)
	(&link{backend: backend, began: time.Now().Add(-time.Minute)}).note(ByBackend)
	ended := backend.Ended.Load()
	if ended == nil {
		t.Fatal("the end of an older connection is not noted")
	}
	later := ended.Add(time.Hour) // so that a slow machine makes no difference
	backend.Ended.Store(&later)
	client, ofClient := connect(t)
	ofServer, server := connect(t)
	if _, err := client.Write([]byte("?")); err != nil {
		t.Fatal(err)
	}
	greeted := make(chan error, 1)
	go func() { greeted <- (&link{backend: backend, client: ofClient, server: ofServer}).greet() }()
	select {
	case err := <-greeted:
		t.Fatalf("the backend would get the client's bytes at once: %v", err)
	case <-time.After(20 * time.Millisecond):
	}
	_ = server.Close()
	if <-greeted == nil {
		t.Error("the client gets no other backend")
	}
}

// connect returns both ends of a connection.
func connect(t *testing.T) (a, b *net.TCPConn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	dialled, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = dialled.Close(), accepted.Close() })
	return dialled.(*net.TCPConn), accepted.(*net.TCPConn)
}
