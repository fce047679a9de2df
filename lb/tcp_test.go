package lb_test

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
)

// A fakeDB simulates a database. It responds to every line it receives with its own name.
type fakeDB struct {
	name, addr, health string
	primary, replica   atomic.Int32 // status codes for /primary and /replica; zero makes the check hang
	stopping           atomic.Bool  // report, as Patroni does, that PostgreSQL is shutting down
	checks             atomic.Int64 // number of requests for /replica
	sessions           atomic.Int64 // total connections accepted
}

func startDB(t testing.TB, name string, primary, replica int32) *fakeDB {
	t.Helper()
	d := &fakeDB{name: name}
	d.setHealth(primary, replica)
	d.addr = tcpBackend(t, func(c net.Conn, r *bufio.Reader) {
		d.sessions.Add(1)
		for {
			if _, err := r.ReadString('\n'); err != nil {
				return
			}
			if _, err := io.WriteString(c, d.name+"\n"); err != nil {
				return
			}
		}
	})

	quit := make(chan struct{})
	d.health = startServer(t, &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
		status := &d.primary
		if string(ctx.Path()) == "/replica" {
			status = &d.replica
			d.checks.Add(1)
		}

		n := status.Load()
		if n == 0 {
			<-quit
		}
		ctx.SetStatusCode(int(n))
		if d.stopping.Load() {
			ctx.SetBodyString(`{"state": "stopping", "role": "primary"}`)
		}
	}}, func() { close(quit) })
	return d
}

func (d *fakeDB) setHealth(primary, replica int32) {
	d.primary.Store(primary)
	d.replica.Store(replica)
}

// waitForPortCheck waits for the balancer's initial connection, and excludes it from the session count.
func (d *fakeDB) waitForPortCheck(t testing.TB) {
	t.Helper()
	eventually(t, "the balancer to probe the database port", func() bool { return d.sessions.CompareAndSwap(1, 0) })
}

// startTCP starts a balancer in TCP mode in front of the given databases. configure may be nil.
func startTCP(t testing.TB, configure func(*lb.Config), dbs ...*fakeDB) *testBalancer {
	t.Helper()
	cfg := config()
	cfg.TCP, cfg.ListenReplicas = true, harness.FreePorts(t, 1)[0]
	for _, d := range dbs {
		cfg.Backends = append(cfg.Backends, lb.Backend{ID: d.name, HTTP: d.addr, Health: d.health})
	}
	if configure != nil {
		configure(&cfg)
	}
	return startBalancer(t, cfg)
}

// A dbSession is a client connection to a fakeDB through the balancer.
type dbSession struct {
	net.Conn
	r *bufio.Reader
}

func connect(t testing.TB, addr string) dbSession {
	t.Helper()
	c := dial(t, addr)
	return dbSession{c, bufio.NewReader(c)}
}

// query sends a line and returns the name of the database that responds, or "" if the connection is
// closed.
func (s dbSession) query() string {
	_, _ = io.WriteString(s, "?\n")
	name, _ := s.r.ReadString('\n')
	return strings.TrimSpace(name)
}

// waitForEOF blocks on a read without sending anything, and reports whether the peer closed the
// connection.
func (s dbSession) waitForEOF() bool {
	_, err := s.r.ReadByte()
	return errors.Is(err, io.EOF)
}

// nothingReceived reports whether the connection is open and has no data to read.
func (s dbSession) nothingReceived(t testing.TB) bool {
	t.Helper()
	if err := s.SetReadDeadline(time.Now().Add(time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	_, err := s.r.Peek(1)
	if err := s.SetReadDeadline(time.Now().Add(2 * waitTimeout)); err != nil {
		t.Fatal(err)
	}
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// New connections are held while no database accepts writes. That covers the old primary's
// shutdown, when /primary still returns 200, and the promotion, when both /primary and /replica do.
// The shutdown itself does not close existing connections.
func TestTCPProxyQueuesConnectionsWhilePrimaryChanges(t *testing.T) {
	t.Parallel()
	a, b := startDB(t, "a", 200, 503), startDB(t, "b", 503, 200)
	bal := startTCP(t, nil, a, b)
	bal.waitForView(t, 2, "a")
	b.waitForPortCheck(t)

	next := watchPage(t, bal)
	if m := next(); !m.TCP {
		t.Errorf("status page update = %+v, want it to report TCP mode", m)
	}

	idle := connect(t, bal.Addr())
	if got := idle.query(); got != "a" {
		t.Fatalf("connected to %q, want the primary", got)
	}

	a.stopping.Store(true)
	bal.waitForView(t, 1, "")
	if got := idle.query(); got != "a" {
		t.Errorf("query during the primary's shutdown was answered by %q, want database \"a\"", got)
	}

	waiting := connect(t, bal.Addr())
	write(t, waiting, "?\n")
	a.setHealth(503, 503)
	if !idle.waitForEOF() {
		t.Error("connection to the former primary was not closed")
	}

	b.setHealth(200, 200)
	seen := b.checks.Load()
	eventually(t, "five health checks", func() bool { return b.checks.Load() >= seen+5 })
	if !waiting.nothingReceived(t) {
		t.Error("a new connection did not wait for the replica to be promoted")
	}
	wantEqual(t, "connections to b during its promotion", b.sessions.Load(), 0)

	b.setHealth(200, 503)
	if name, err := waiting.r.ReadString('\n'); name != "b\n" {
		t.Errorf("connected to %q, want the new primary: %v", name, err)
	}

	connections, held := 0, 0
	eventually(t, "the page to show both connections", func() bool {
		if m := next(); m.Sample != nil {
			connections, held = connections+m.Sample.Writes, held+m.Sample.Held
		}
		return connections >= 2 && held >= 1
	})
	wantEqual(t, "connections on the live page", connections, 2)
	wantEqual(t, "held connections on the live page", held, 1)
	wantEqual(t, "held connections in /status", bal.Status().Held.Total, 1)
}

func TestTCPBackendCanUseOnePortForTrafficAndHealthChecks(t *testing.T) {
	t.Parallel()
	addr := startDB(t, "a", 200, 503).health
	bal := startTCP(t, func(cfg *lb.Config) {
		cfg.Backends = []lb.Backend{{ID: "a", HTTP: addr, Health: addr}}
	})

	if resp := do(t, client(t), "GET", bal.url("/"), ""); resp.status != 200 {
		t.Errorf("GET through the TCP proxy: status = %d, want 200", resp.status)
	}
}

// An unresponsive health port does not cause connections to be closed until another database claims
// to be the primary.
func TestTCPConnectionsSurviveHealthCheckTimeouts(t *testing.T) {
	t.Parallel()
	a, b := startDB(t, "a", 200, 503), startDB(t, "b", 503, 200)
	bal := startTCP(t, func(cfg *lb.Config) { cfg.Checks.Timeout = 2 * time.Second }, a, b)
	s := connect(t, bal.Addr())
	s.query()

	a.setHealth(0, 0)
	bal.waitForView(t, 1, "")
	if got := s.query(); got != "a" {
		t.Errorf("while health checks time out, a query was answered by %q, want database \"a\"", got)
	}

	b.setHealth(200, 503)
	if !s.waitForEOF() {
		t.Error("connection was not closed after another database became the primary")
	}
}

// If two databases claim to be the primary, the later claim wins, even if the first database comes
// back after being unresponsive.
func TestTCPProxyPrefersNewerOfTwoPrimaries(t *testing.T) {
	t.Parallel()
	a, b := startDB(t, "a", 200, 503), startDB(t, "b", 503, 200)
	// The timeout must be long enough that b never misses a check, even on a busy machine.
	bal := startTCP(t, func(cfg *lb.Config) { cfg.Checks.Timeout = 2 * time.Second }, a, b)
	bal.waitForView(t, 2, "a")

	a.setHealth(0, 0)
	bal.waitForView(t, 1, "")
	b.setHealth(200, 503)
	bal.waitForView(t, 1, "b")
	a.setHealth(200, 503)
	eventually(t, "the first database to be deposed", func() bool { return bal.Status().Backends[0].State == "deposed" })

	if got := connect(t, bal.Addr()).query(); got != "b" {
		t.Errorf("connected to %q, want the database that became primary most recently", got)
	}
}

func TestTCPProxyBalancesAcrossReplicas(t *testing.T) {
	t.Parallel()
	a, b, c := startDB(t, "a", 200, 503), startDB(t, "b", 503, 200), startDB(t, "c", 503, 200)
	var replicas string
	bal := startTCP(t, func(cfg *lb.Config) { replicas = cfg.ListenReplicas }, a, b, c)
	bal.waitForView(t, 3, "a")

	var all []dbSession
	counts := make(map[string]int)
	for range 4 {
		s := connect(t, replicas)
		counts[s.query()]++
		all = append(all, s)
	}
	if counts["b"] != 2 || counts["c"] != 2 {
		t.Errorf("connections per database = %v, want 2 each for b and c", counts)
	}

	b.setHealth(503, 503)
	c.setHealth(503, 503)
	bal.waitForView(t, 1, "a")
	for _, s := range all {
		if s.query() == "" {
			t.Error("connection to a replica was closed after a failed health check, want it kept open")
		}
	}

	if got := connect(t, replicas).query(); got != "a" {
		t.Errorf("connected to %q, want the primary while there is no replica", got)
	}
}

// If the replicas pass their checks but drop connections, a connection falls back to the primary. If
// the primary drops them too, the connection is closed at the hold timeout and frees its slot.
func TestTCPProxyUsesPrimaryWhenReplicasAreUnreachable(t *testing.T) {
	t.Parallel()
	for _, want := range []string{"a", ""} {
		t.Run("answer="+want, func(t *testing.T) {
			t.Parallel()
			a, b, c := startDB(t, "a", 200, 503), startDB(t, "b", 503, 200), startDB(t, "c", 503, 200)
			b.addr = blackholePort(t)
			c.addr = blackholePort(t)
			var replicas string
			bal := startTCP(t, func(cfg *lb.Config) {
				replicas = cfg.ListenReplicas
				cfg.ConnectTimeout = 200 * time.Millisecond
				if want == "" {
					cfg.Backends[0].HTTP = blackholePort(t)
					cfg.HoldTimeout = 100 * time.Millisecond
				}
			}, a, b, c)
			bal.waitForView(t, 3, "a")

			s := connect(t, replicas)
			if got := s.query(); got != want {
				t.Errorf("with the replicas unreachable, a query was answered by %q, want %q", got, want)
			}
			_ = s.Close()
			eventually(t, "the client connection to close", func() bool { return bal.Status().Clients.Open == 0 })

			wantAttempts := uint64(2)
			if want == "" {
				wantAttempts = 1
			}
			if be := bal.Status().Backends; be[1].Requests+be[2].Requests != wantAttempts {
				t.Errorf("the two replicas were dialled %d and %d times, want %d in total", be[1].Requests, be[2].Requests, wantAttempts)
			}
		})
	}
}

func TestTCPProxyQueuesConnectionsWhenBackendIsFull(t *testing.T) {
	t.Parallel()
	a := startDB(t, "a", 200, 503)
	bal := startTCP(t, func(cfg *lb.Config) { cfg.BackendConns = 1 }, a)
	a.waitForPortCheck(t)
	first := connect(t, bal.Addr())
	first.query()

	second, abandoned := connect(t, bal.Addr()), connect(t, bal.Addr())
	eventually(t, "two connections to wait", func() bool { return bal.Status().Held.Now == 2 })
	_ = abandoned.Close()
	eventually(t, "the closed connection to leave the queue", func() bool { return bal.Status().Held.Now == 1 })

	_ = first.Close()
	if got := second.query(); got != "a" {
		t.Errorf("query on the queued connection was answered by %q, want database \"a\"", got)
	}

	eventually(t, "two connections to close", func() bool { return bal.Status().Clients.Open == 1 })
	wantEqual(t, "open backend connections", bal.Status().Backends[0].Connections, 1)
	wantEqual(t, "total backend connections", a.sessions.Load(), 2)
	metrics := do(t, client(t), "GET", "http://"+bal.AdminAddr()+"/metrics", "").body
	wantContains(t, "/metrics", metrics, `dengine_lb_connections_closed_total{backend="a",reason="client"} 1`)
}

// A connection that cannot get a backend is closed after the hold timeout, and idle connections are
// closed by the drain.
func TestTCPProxyClosesConnectionsOnTimeoutOrShutdown(t *testing.T) {
	t.Parallel()
	a := startDB(t, "a", 200, 503)
	bal := startTCP(t, func(cfg *lb.Config) {
		cfg.HoldTimeout, cfg.DrainTimeout, cfg.BackendConns = 50*time.Millisecond, 50*time.Millisecond, 1
	}, a)

	var s dbSession
	eventually(t, "a connection to succeed", func() bool { // the hold timeout may expire before the backend has been checked
		s = connect(t, bal.Addr())
		return s.query() == "a"
	})

	if !connect(t, bal.Addr()).waitForEOF() {
		t.Error("a connection timed out waiting for a backend but was not closed")
	}

	bal.stop()
	if !s.waitForEOF() {
		t.Error("idle connection was not closed at shutdown")
	}
	if <-bal.done; bal.err != nil {
		t.Errorf("Run() = %v, want nil", bal.err)
	}
}

// A server that half-closes its connection can still receive data from the client.
func TestTCPProxyLetsServerHalfClose(t *testing.T) {
	t.Parallel()
	received := make(chan string, 1)
	a := startDB(t, "a", 200, 503)
	a.addr = tcpBackend(t, func(c net.Conn, r *bufio.Reader) {
		_, _ = io.WriteString(c, "go\n")
		_ = c.(*net.TCPConn).CloseWrite()
		if all, _ := io.ReadAll(r); len(all) > 0 { // the port check sends nothing
			received <- string(all)
		}
	})
	bal := startTCP(t, nil, a)

	s := connect(t, bal.Addr())
	if got := s.query(); got != "go" {
		t.Fatalf("the server's first message = %q, want \"go\"", got)
	}
	if !s.waitForEOF() {
		t.Fatal("the server's half-close did not reach the client")
	}

	seen := a.checks.Load()
	eventually(t, "two seconds of health checks", func() bool { return a.checks.Load() >= seen+40 })
	write(t, s, "late")
	_ = s.Close()
	if got := <-received; got != "?\nlate" {
		t.Errorf("the server received %q, want %q", got, "?\nlate")
	}
}

// A replica that immediately closes every connection always looks the least busy, but must not
// attract all new connections.
func TestTCPProxyDoesNotPreferReplicaThatFailsFast(t *testing.T) {
	t.Parallel()
	a, b := startDB(t, "a", 503, 200), startDB(t, "b", 503, 200)
	b.addr = tcpBackend(t, func(c net.Conn, _ *bufio.Reader) { _, _ = io.WriteString(c, "too many clients\n") })
	var replicas string
	bal := startTCP(t, func(cfg *lb.Config) { replicas = cfg.ListenReplicas }, a, b)
	bal.waitForView(t, 2, "")

	for range 60 {
		connect(t, replicas).query()
	}
	if n := a.sessions.Load(); n < 20 {
		t.Errorf("the healthy replica received %d of 60 connections, want about half", n)
	}
}

// A PostgreSQL startup message is retried if it gets no response. Any other data is sent only once,
// because it may have had an effect.
func TestTCPProxyResendsOnlyPostgresStartupMessage(t *testing.T) {
	t.Parallel()
	const startup = "\x00\x00\x00\x08\x00\x03\x00\x00"
	var received atomic.Int64
	addr := tcpBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, err := r.Peek(8); err == nil && received.Add(1) > 2 {
			_, _ = io.CopyN(c, r, 8)
		}
	})
	a := startDB(t, "a", 200, 503)
	a.addr = addr
	bal := startTCP(t, nil, a)

	s := connect(t, bal.Addr())
	write(t, s, startup)
	if got, err := s.r.Peek(8); string(got) != startup {
		t.Errorf("the client received %q, %v; want an echo of its PostgreSQL startup message", got, err)
	}

	received.Store(0)
	s = connect(t, bal.Addr())
	write(t, s, "DELETE 1")
	if _, err := s.r.ReadByte(); err == nil {
		t.Error("the client received a reply although the backend dropped its command, want a read error")
	}
	wantEqual(t, "times the command was sent", received.Load(), 1)
}

// A PostgreSQL client that is connecting to a hung primary is moved to the next primary.
func TestTCPProxyFailsOverFromHungPrimary(t *testing.T) {
	t.Parallel()
	a, b := startDB(t, "a", 200, 503), startDB(t, "b", 503, 200)
	received := make(chan struct{})
	a.addr = rawBackend(t, func(_ net.Conn, r *bufio.Reader) {
		_, _ = r.ReadString('\n')
		close(received)
		_, _ = io.Copy(io.Discard, r)
	})
	bal := startTCP(t, nil, a, b)
	bal.waitForView(t, 2, "a")

	s := connect(t, bal.Addr())
	write(t, s, "\x00\x00\x00\x09\x00\x03\x00\x00\n")
	<-received

	b.setHealth(200, 503)
	if name, err := s.r.ReadString('\n'); name != "b\n" {
		t.Errorf("connected to %q, want the new primary: %v", name, err)
	}
}
