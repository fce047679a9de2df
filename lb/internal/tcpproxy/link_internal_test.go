package tcpproxy

import (
	"net"
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
)

// A crashing backend closes its connections first, and may accept a new one before it stops
// listening. The new client's first bytes must not be sent there, or they would be lost.
func TestTCPProxyHoldsDataWhileBackendMayBeCrashing(t *testing.T) {
	backend := &routing.Backend{Address: routing.Address{HTTP: "db:5432", Health: "db:8008"}}
	guard := new(shutdownGuard)
	(&link{backend: backend, guard: guard, start: time.Now().Add(-time.Minute)}).setCloseReason(ByBackend)
	if guard.signs[backend].lastClose.IsZero() {
		t.Fatal("the guard was not told that the backend closed an established connection")
	}
	guard.recordClose(backend, time.Now().Add(time.Hour)) // make the test independent of machine speed

	client, clientSide := tcpPair(t)
	serverSide, server := tcpPair(t)
	if _, err := client.Write([]byte("?")); err != nil {
		t.Fatal(err)
	}

	done := make(chan error, 1)
	l := &link{backend: backend, guard: guard, client: clientSide, server: serverSide}
	go func() { done <- l.awaitBackend(func() bool { return false }) }()
	select {
	case err := <-done:
		t.Fatalf("awaitBackend returned %v immediately, want it to wait because the backend may be crashing", err)
	case <-time.After(20 * time.Millisecond):
	}

	_ = server.Close()
	if <-done == nil {
		t.Error("awaitBackend succeeded after the backend closed the connection, want an error")
	}
}

// Sentinel closes the connections of a primary that it demotes, so the check that ends the wait finds a replica.
func TestHeldBackDataIsSentOnlyIfCheckConfirmsRole(t *testing.T) {
	for _, demoted := range []bool{false, true} {
		alive := make(chan struct{})
		backend := new(routing.Backend)
		guard := &shutdownGuard{confirm: func(*routing.Backend) <-chan struct{} {
			close(alive)
			return alive
		}}
		guard.recordClose(backend, time.Now().Add(time.Hour))

		client, clientSide := tcpPair(t)
		serverSide, _ := tcpPair(t)
		if _, err := client.Write([]byte("?")); err != nil {
			t.Fatal(err)
		}

		l := &link{backend: backend, guard: guard, client: clientSide, server: serverSide}
		if err := l.awaitBackend(func() bool { return demoted }); (err != nil) != demoted {
			t.Errorf("demoted = %t: awaitBackend returned %v", demoted, err)
		}
	}
}

// Extra checks of a server that is merely full could mark it down, and move clients to a former primary.
func TestOnlyTerminatedPostgresSessionTriggersCheck(t *testing.T) {
	for name, change := range map[string]func(*link){
		"terminated":     func(*link) {},
		"refused login":  func(l *link) { l.start = time.Now().Add(time.Hour) }, // young on any machine
		"other protocol": func(l *link) { l.isPostgres = false },
		"asked to quit":  func(l *link) { l.closedAfterResponse = false },
		"we closed it":   func(l *link) { l.reason = NotPrimary },
	} {
		l := &link{isPostgres: true, reason: ByBackend, closedAfterResponse: true, start: time.Now().Add(-time.Second / 2)}
		change(l)
		if got, want := l.wasTerminated(), name == "terminated"; got != want {
			t.Errorf("%s: wasTerminated = %v, want %v", name, got, want)
		}
	}
}

// tcpPair returns both ends of a TCP connection.
func tcpPair(t *testing.T) (a, b *net.TCPConn) {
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
