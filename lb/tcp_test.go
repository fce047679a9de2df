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

// database is a simulated database. It answers each line of a client with its name.
type database struct {
	name, addr, health string
	primary, replica   atomic.Int32 // statuses of /primary and /replica; 0: no response
	isStopping         atomic.Bool  // Patroni reports that PostgreSQL is shutting down
	checks             atomic.Int64 // requests for /replica
	sessions           atomic.Int64 // since the start
}

func newDatabase(t testing.TB, name string, primary, replica int32) *database {
	d := &database{name: name}
	d.become(primary, replica)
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
		if d.isStopping.Load() {
			ctx.SetBodyString(`{"state": "stopping", "role": "primary"}`)
		}
	}}, func() { close(quit) })
	return d
}

func (d *database) become(primary, replica int32) {
	d.primary.Store(primary)
	d.replica.Store(replica)
}

// awaitPortCheck waits for the balancer's initial connection, and excludes it from the session count.
func (d *database) awaitPortCheck(t testing.TB) {
	t.Helper()
	eventually(t, "the port check", func() bool { return d.sessions.CompareAndSwap(1, 0) })
}

// startTCP runs a balancer for TCP in front of databases.
func startTCP(t testing.TB, change func(*lb.Config), all ...*database) *proxy {
	cfg := config()
	cfg.TCP, cfg.ListenReplicas = true, harness.FreePorts(t, 1)[0]
	for _, d := range all {
		cfg.Backends = append(cfg.Backends, lb.Backend{ID: d.name, HTTP: d.addr, Health: d.health})
	}
	if change != nil {
		change(&cfg)
	}
	return start(t, cfg)
}

// session is a connection of a client.
type session struct {
	net.Conn
	r *bufio.Reader
}

func connect(t testing.TB, addr string) session {
	c := dial(t, addr)
	return session{c, bufio.NewReader(c)}
}

// ask sends a line, and returns the name of the database that answers; "" if the session has ended.
func (s session) ask() string {
	_, _ = io.WriteString(s, "?\n")
	name, _ := s.r.ReadString('\n')
	return strings.TrimSpace(name)
}

// ended reports whether the session ends, although the client sends nothing.
func (s session) ended() bool {
	_, err := s.r.ReadByte()
	return errors.Is(err, io.EOF)
}

// isSilent reports whether nothing has arrived yet.
func (s session) isSilent(t testing.TB) bool {
	if err := s.SetReadDeadline(time.Now().Add(time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	_, err := s.r.Peek(1)
	if err := s.SetReadDeadline(time.Now().Add(2 * deadline)); err != nil {
		t.Fatal(err)
	}
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// While no database accepts writes, connections wait: during the shutdown, when /primary still
// returns 200, and during the promotion, when /replica does, too. The shutdown alone ends no
// session.
func TestTCPSwitchover(t *testing.T) {
	t.Parallel()
	a, b := newDatabase(t, "a", 200, 503), newDatabase(t, "b", 503, 200)
	p := startTCP(t, nil, a, b)
	p.settled(t, 2, "a")
	b.awaitPortCheck(t)
	next := watchPage(t, p)
	if m := next(); !m.TCP {
		t.Errorf("the page gets %+v, want TCP mode", m)
	}
	idle := connect(t, p.Addr())
	if got := idle.ask(); got != "a" {
		t.Fatalf("%q answers, want the primary", got)
	}
	a.isStopping.Store(true)
	p.settled(t, 1, "")
	if got := idle.ask(); got != "a" {
		t.Errorf("%q answers in a session to the primary that is shutting down", got)
	}
	waits := connect(t, p.Addr())
	write(t, waits, "?\n")
	a.become(503, 503)
	if !idle.ended() {
		t.Error("the session to the former primary stays open")
	}
	b.become(200, 200)
	seen := b.checks.Load()
	eventually(t, "five checks", func() bool { return b.checks.Load() >= seen+5 })
	if !waits.isSilent(t) || b.sessions.Load() != 0 {
		t.Error("a connection does not wait for the end of the promotion")
	}
	b.become(200, 503)
	if name, err := waits.r.ReadString('\n'); name != "b\n" {
		t.Errorf("%q answers, want the new primary: %v", name, err)
	}
	connections, held := 0, 0
	eventually(t, "the page to show both connections", func() bool {
		if m := next(); m.Sample != nil {
			connections, held = connections+m.Sample.Writes, held+m.Sample.Held
		}
		return connections >= 2 && held >= 1
	})
	if total := p.Status().Held.Total; connections != 2 || held != 1 || total != 1 {
		t.Errorf("the page shows %d connections, and that %d waited; /status shows %d", connections, held, total)
	}
}

func TestTCPHealthPortMayBeTheServicePort(t *testing.T) {
	t.Parallel()
	addr := newDatabase(t, "a", 200, 503).health
	p := startTCP(t, func(cfg *lb.Config) {
		cfg.Backends = []lb.Backend{{ID: "a", HTTP: addr, Health: addr}}
	})

	if resp := do(t, client(t), "GET", p.url("/"), ""); resp.status != 200 {
		t.Errorf("status = %d, want 200", resp.status)
	}
}

// A health port that does not answer ends no session. A later claim of another database does.
func TestTCPSilence(t *testing.T) {
	t.Parallel()
	a, b := newDatabase(t, "a", 200, 503), newDatabase(t, "b", 503, 200)
	p := startTCP(t, func(cfg *lb.Config) { cfg.Checks.Timeout = 50 * time.Millisecond }, a, b)
	s := connect(t, p.Addr())
	s.ask()
	a.become(0, 0)
	p.settled(t, 1, "")
	if got := s.ask(); got != "a" {
		t.Errorf("%q answers in a session whose database only fails its checks", got)
	}
	b.become(200, 503)
	if !s.ended() {
		t.Error("the session stays open although another database is the primary")
	}
}

// If two databases claim to be the primary, the later claim wins, even if the earlier one stops to
// answer for a while.
func TestTCPLaterClaimWins(t *testing.T) {
	t.Parallel()
	a, b := newDatabase(t, "a", 200, 503), newDatabase(t, "b", 503, 200)
	p := startTCP(t, func(cfg *lb.Config) { cfg.Checks.Timeout = 50 * time.Millisecond }, a, b)
	p.settled(t, 2, "a")
	a.become(0, 0)
	p.settled(t, 1, "")
	b.become(200, 503)
	p.settled(t, 1, "b")
	a.become(200, 503)
	p.settled(t, 2, "b")
	if got := connect(t, p.Addr()).ask(); got != "b" {
		t.Errorf("%q answers, want the database with the later claim", got)
	}
}

func TestTCPReplicas(t *testing.T) {
	t.Parallel()
	a, b, c := newDatabase(t, "a", 200, 503), newDatabase(t, "b", 503, 200), newDatabase(t, "c", 503, 200)
	var replicas string
	p := startTCP(t, func(cfg *lb.Config) { replicas = cfg.ListenReplicas }, a, b, c)
	p.settled(t, 3, "a")
	var all []session
	answers := make(map[string]int)
	for range 4 {
		s := connect(t, replicas)
		answers[s.ask()]++
		all = append(all, s)
	}
	if answers["b"] != 2 || answers["c"] != 2 {
		t.Errorf("answers in four sessions: got %v, want 2 each from b and c", answers)
	}
	b.become(503, 503)
	c.become(503, 503)
	p.settled(t, 1, "a")
	for _, s := range all {
		if s.ask() == "" {
			t.Error("a failed check has ended a session of a replica")
		}
	}
	if got := connect(t, replicas).ask(); got != "a" {
		t.Errorf("%q answers, want the primary while there is no replica", got)
	}
}

// If the replicas pass their checks but drop connections, a connection falls back to the primary. If
// the primary drops them too, the connection is closed at the hold timeout and frees its slot.
func TestTCPUnreachableReplicas(t *testing.T) {
	t.Parallel()
	for _, want := range []string{"a", ""} {
		t.Run("answer="+want, func(t *testing.T) {
			t.Parallel()
			a, b, c := newDatabase(t, "a", 200, 503), newDatabase(t, "b", 503, 200), newDatabase(t, "c", 503, 200)
			b.addr = silentPort(t)
			c.addr = silentPort(t)
			var replicas string
			p := startTCP(t, func(cfg *lb.Config) {
				replicas = cfg.ListenReplicas
				cfg.ConnectTimeout = 200 * time.Millisecond
				if want == "" {
					cfg.Backends[0].HTTP = silentPort(t)
					cfg.HoldTimeout = 100 * time.Millisecond
				}
			}, a, b, c)
			p.settled(t, 3, "a")
			s := connect(t, replicas)
			if got := s.ask(); got != want {
				t.Errorf("answer = %q, want %q", got, want)
			}
			_ = s.Close()
			eventually(t, "the slot to be freed", func() bool { return p.Status().Clients.Open == 0 })
			wantAttempts := uint64(2)
			if want == "" {
				wantAttempts = 1
			}
			if be := p.Status().Backends; be[1].Requests+be[2].Requests != wantAttempts {
				t.Errorf("the replicas had %d and %d attempts, want %d in total", be[1].Requests, be[2].Requests, wantAttempts)
			}
		})
	}
}

func TestTCPLimits(t *testing.T) {
	t.Parallel()
	a := newDatabase(t, "a", 200, 503)
	p := startTCP(t, func(cfg *lb.Config) { cfg.BackendConns = 1 }, a)
	a.awaitPortCheck(t)
	first := connect(t, p.Addr())
	first.ask()
	second, left := connect(t, p.Addr()), connect(t, p.Addr())
	eventually(t, "two connections to wait", func() bool { return p.Status().Held.Now == 2 })
	_ = left.Close()
	eventually(t, "a client to leave", func() bool { return p.Status().Held.Now == 1 })
	_ = first.Close()
	if got := second.ask(); got != "a" {
		t.Errorf("%q answers after another connection has ended", got)
	}
	eventually(t, "two connections to end", func() bool { return p.Status().Clients.Open == 1 })
	if s := p.Status(); s.Backends[0].Connections != 1 || a.sessions.Load() != 2 {
		t.Errorf("%d connections to the backend, which had %d sessions, want 1 and 2", s.Backends[0].Connections, a.sessions.Load())
	}
	if m := do(t, client(t), "GET", "http://"+p.AdminAddr()+"/metrics", "").body; !strings.Contains(m, `dengine_lb_connections_closed_total{backend="a",reason="client"} 1`) {
		t.Errorf("metrics: want 1 connection to a that the client closed:\n%s", m)
	}
}

// Connections that find no backend are closed after the hold timeout. A drain ends idle sessions.
func TestTCPEnds(t *testing.T) {
	t.Parallel()
	a := newDatabase(t, "a", 200, 503)
	p := startTCP(t, func(cfg *lb.Config) {
		cfg.HoldTimeout, cfg.DrainTimeout, cfg.BackendConns = 50*time.Millisecond, 50*time.Millisecond, 1
	}, a)
	var s session
	eventually(t, "a session", func() bool { // the hold timeout may pass before the backend is known
		s = connect(t, p.Addr())
		return s.ask() == "a"
	})
	if !connect(t, p.Addr()).ended() {
		t.Error("a connection waits for longer than the hold timeout")
	}
	p.stop()
	if !s.ended() {
		t.Error("the balancer leaves a session open")
	}
	if <-p.done; p.err != nil {
		t.Errorf("Run: got %v, want no error", p.err)
	}
}

// After a server has closed its sending half, it still receives what the client sends.
func TestTCPServerClosesItsHalf(t *testing.T) {
	t.Parallel()
	received := make(chan string, 1)
	a := newDatabase(t, "a", 200, 503)
	a.addr = tcpBackend(t, func(c net.Conn, r *bufio.Reader) {
		_, _ = io.WriteString(c, "go\n")
		_ = c.(*net.TCPConn).CloseWrite()
		if all, _ := io.ReadAll(r); len(all) > 0 { // the port check sends nothing
			received <- string(all)
		}
	})
	p := startTCP(t, nil, a)
	s := connect(t, p.Addr())
	if s.ask() != "go" || !s.ended() {
		t.Fatal("the client does not get the greeting and its end")
	}
	seen := a.checks.Load()
	eventually(t, "the checks of two seconds", func() bool { return a.checks.Load() >= seen+40 })
	write(t, s, "late")
	_ = s.Close()
	if got := <-received; got != "?\nlate" {
		t.Errorf("the server receives %q, want %q", got, "?\nlate")
	}
}

// A client that has sent its request and closed its sending half waits for a primary like any other.
func TestTCPClientClosesItsHalf(t *testing.T) {
	t.Parallel()
	a := newDatabase(t, "a", 503, 200)
	p := startTCP(t, nil, a)
	s := connect(t, p.Addr())
	write(t, s, "?\n")
	_ = s.Conn.(*net.TCPConn).CloseWrite()
	eventually(t, "the connection to wait", func() bool { return p.Status().Held.Total == 1 })
	a.become(200, 503)
	if got, err := io.ReadAll(s); string(got) != "a\n" {
		t.Errorf("the client receives %q (%v), want %q", got, err, "a\n")
	}
}

// A replica that ends each connection at once has the fewest, but does not get all new ones.
func TestTCPReplicaThatFailsFast(t *testing.T) {
	t.Parallel()
	a, b := newDatabase(t, "a", 503, 200), newDatabase(t, "b", 503, 200)
	b.addr = tcpBackend(t, func(c net.Conn, _ *bufio.Reader) { _, _ = io.WriteString(c, "too many clients\n") })
	var replicas string
	p := startTCP(t, func(cfg *lb.Config) { replicas = cfg.ListenReplicas }, a, b)
	p.settled(t, 2, "")
	for range 60 {
		connect(t, replicas).ask()
	}
	if n := a.sessions.Load(); n < 20 {
		t.Errorf("the working replica gets %d of 60 connections, want about half", n)
	}
}

// The first message of a PostgreSQL client moves to another server if there is no response. Other
// bytes are sent once, because they may have had an effect.
func TestTCPFirstMessage(t *testing.T) {
	t.Parallel()
	const startup = "\x00\x00\x00\x08\x00\x03\x00\x00"
	var received atomic.Int64
	addr := tcpBackend(t, func(c net.Conn, r *bufio.Reader) {
		if _, err := r.Peek(8); err == nil && received.Add(1) > 2 {
			_, _ = io.CopyN(c, r, 8)
		}
	})
	a := newDatabase(t, "a", 200, 503)
	a.addr = addr
	p := startTCP(t, nil, a)
	s := connect(t, p.Addr())
	write(t, s, startup)
	if got, err := s.r.Peek(8); string(got) != startup {
		t.Errorf("got %q and error %v, want the response to the third attempt", got, err)
	}
	received.Store(0)
	s = connect(t, p.Addr())
	write(t, s, "DELETE 1")
	if _, err := s.r.ReadByte(); err == nil || received.Load() != 1 {
		t.Errorf("the backend received a command %d times, and the client got error %v", received.Load(), err)
	}
}

// A PostgreSQL client that connects to a primary that hangs gets its response from the next primary.
func TestTCPHungPrimary(t *testing.T) {
	t.Parallel()
	a, b := newDatabase(t, "a", 200, 503), newDatabase(t, "b", 503, 200)
	received := make(chan struct{})
	a.addr = rawBackend(t, func(_ net.Conn, r *bufio.Reader) {
		_, _ = r.ReadString('\n')
		close(received)
		_, _ = io.Copy(io.Discard, r)
	})
	p := startTCP(t, nil, a, b)
	p.settled(t, 2, "a")
	s := connect(t, p.Addr())
	write(t, s, "\x00\x00\x00\x09\x00\x03\x00\x00\n")
	<-received
	b.become(200, 503)
	if name, err := s.r.ReadString('\n'); name != "b\n" {
		t.Errorf("%q answers, want the new primary: %v", name, err)
	}
}
