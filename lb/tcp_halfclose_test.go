package lb_test

import (
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

// An acceptGate keeps a new connection from the balancer until the client has half-closed it. The
// half-close then counts as immediate, however busy the machine is.
type acceptGate struct{ mu sync.Mutex }

// listen is an implementation of lb.Config.Open.
func (g *acceptGate) listen(addr string) (net.Listener, error) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	return gatedListener{ln.(*net.TCPListener), g}, nil
}

// sendAndHalfClose opens a connection, sends a command and half-closes the connection.
func (g *acceptGate) sendAndHalfClose(t *testing.T, addr string) dbSession {
	t.Helper()
	g.mu.Lock()
	defer g.mu.Unlock()

	s := connect(t, addr)
	write(t, s, "?\n")
	s.halfClose(t)
	return s
}

type gatedListener struct {
	*net.TCPListener
	gate *acceptGate
}

func (l gatedListener) Accept() (net.Conn, error) {
	c, err := l.TCPListener.Accept()
	l.gate.mu.Lock()
	defer l.gate.mu.Unlock()
	return c, err
}

func (s dbSession) halfClose(t *testing.T) {
	t.Helper()
	if err := s.Conn.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
}

// readAll returns everything that arrives until the connection is closed or reset.
func (s dbSession) readAll() string {
	all, _ := io.ReadAll(s.r)
	return string(all)
}

func (bal *testBalancer) waitForHeldTotal(t *testing.T, n uint64) {
	t.Helper()
	eventually(t, "the connection to be held", func() bool { return bal.Status().Held.Total == n })
}

// startFullTCP starts a balancer that allows one connection per database, and uses up the primary's.
// The primary must be the first database.
func startFullTCP(t *testing.T, gate *acceptGate, dbs ...*fakeDB) (bal *testBalancer, first dbSession) {
	t.Helper()
	bal = startTCP(t, func(cfg *lb.Config) {
		cfg.Open, cfg.BackendConns = gate.listen, 1
		cfg.Checks.Interval = 10 * time.Millisecond
	}, dbs...)
	bal.waitForView(t, len(dbs), dbs[0].name)

	first = connect(t, bal.Addr())
	first.query()
	return bal, first
}

func TestTCPProxyServesHalfClosedClientWithoutFailover(t *testing.T) {
	t.Parallel()

	t.Run("at the connection limit", func(t *testing.T) {
		t.Parallel()
		var gate acceptGate
		bal, first := startFullTCP(t, &gate, startDB(t, "a", 200, 503))

		s := gate.sendAndHalfClose(t, bal.Addr())
		bal.waitForHeldTotal(t, 1)
		_ = first.Close()
		wantEqual(t, "response", s.readAll(), "a\n")
	})

	t.Run("after a change to a replica wakes the connection", func(t *testing.T) {
		t.Parallel()
		a, b := startDB(t, "a", 200, 503), startDB(t, "b", 503, 200)

		// The half-close has to come within 0.1 s, which can take several tries on a busy machine.
		eventually(t, "the client to be served", func() bool {
			b.setHealth(503, 200)
			bal, first := startFullTCP(t, new(acceptGate), a, b)
			defer bal.stop()

			s := connect(t, bal.Addr())
			write(t, s, "?\n")
			bal.waitForHeldTotal(t, 1)
			b.setHealth(503, 503)
			bal.waitForView(t, 1, "a")
			seen := a.checks.Load()
			eventually(t, "two more health checks", func() bool { return a.checks.Load() >= seen+2 })

			s.halfClose(t)
			_ = first.Close()
			return s.readAll() == "a\n"
		})
	})

	// After a restart under systemd, the balancer accepts the queued connections before its first check.
	t.Run("before the first check", func(t *testing.T) {
		t.Parallel()
		answer := make(chan struct{})
		startAnswering := sync.OnceFunc(func() { close(answer) })
		a := startDB(t, "a", 200, 503)
		a.health = startServer(t, &fasthttp.Server{Handler: func(*fasthttp.RequestCtx) { <-answer }}, startAnswering)
		var gate acceptGate
		bal := startTCP(t, func(cfg *lb.Config) {
			cfg.Open = gate.listen
			cfg.ListenReplicas, cfg.Checks.ReplicaPath = "", ""
		}, a)

		s := gate.sendAndHalfClose(t, bal.Addr())
		bal.waitForHeldTotal(t, 1)
		startAnswering()
		wantEqual(t, "response", s.readAll(), "a\n")
	})
}

// The client may have timed out, in which case its command could overwrite a later one.
func TestTCPProxyDropsHalfClosedClientDuringFailover(t *testing.T) {
	t.Parallel()

	t.Run("there is no primary", func(t *testing.T) {
		t.Parallel()
		a := startDB(t, "a", 503, 200)
		var gate acceptGate
		bal := startTCP(t, func(cfg *lb.Config) { cfg.Open = gate.listen }, a)
		bal.waitForView(t, 1, "")

		s := gate.sendAndHalfClose(t, bal.Addr())
		bal.waitForHeldTotal(t, 1)
		a.setHealth(200, 503)
		wantEqual(t, "response", s.readAll(), "")
	})

	t.Run("another primary takes over", func(t *testing.T) {
		t.Parallel()
		a, b := startDB(t, "a", 200, 503), startDB(t, "b", 503, 200)
		var gate acceptGate
		bal, _ := startFullTCP(t, &gate, a, b)

		s := gate.sendAndHalfClose(t, bal.Addr())
		bal.waitForHeldTotal(t, 1)
		b.setHealth(200, 503)
		wantEqual(t, "response", s.readAll(), "")
	})

	t.Run("the primary is dead but passes its checks", func(t *testing.T) {
		t.Parallel()
		a := startDB(t, "a", 200, 503)
		a.addr = harness.FreePorts(t, 1)[0]
		var gate acceptGate
		bal := startTCP(t, func(cfg *lb.Config) { cfg.Open = gate.listen }, a)
		eventually(t, "a primary", func() bool { return bal.Status().Leader == "a" })

		gate.sendAndHalfClose(t, bal.Addr())
		bal.waitForHeldTotal(t, 1)
		eventually(t, "the client to be dropped", func() bool { return bal.Status().Clients.Open == 0 })
	})
}

// A client that closes its side only after it has waited has given up, even without a failover.
func TestTCPProxyDropsClientThatClosesAfterWaiting(t *testing.T) {
	t.Parallel()
	a := startDB(t, "a", 200, 503)
	bal, _ := startFullTCP(t, new(acceptGate), a)

	s := connect(t, bal.Addr())
	write(t, s, "?\n")
	bal.waitForHeldTotal(t, 1)
	seen := a.checks.Load()
	eventually(t, "a second of health checks", func() bool { return a.checks.Load() >= seen+100 })

	s.halfClose(t)
	eventually(t, "the client to be dropped", func() bool { return bal.Status().Clients.Open == 1 })
}

func TestTCPProxyWarnsWhenItDiscardsData(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		data     string
		warnings int
	}{
		"command":                    {"?\n", 3}, // the rest are summarised
		"nothing":                    {"", 0},
		"PostgreSQL startup message": {"\x00\x00\x00\x08\x00\x03\x00\x00", 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			replica := startDB(t, "a", 503, 200)
			cfg := config()
			cfg.TCP = true
			cfg.Backends = []lb.Backend{{HTTP: replica.addr, Health: replica.health}}
			bal, logs := startWithLogs(t, cfg)

			for range 5 {
				s := connect(t, bal.Addr())
				write(t, s, tt.data)
				s.halfClose(t)
				s.readAll()
			}
			wantEqual(t, "warnings", logs.FilterMessageSnippet("discarded data").Len(), tt.warnings)
		})
	}
}
