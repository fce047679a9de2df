package pool

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// idleBackend returns the address of a backend that accepts connections but never responds.
func idleBackend(t *testing.T) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	return ln.Addr().String()
}

// testLimits returns limits that allow the given number of connections, all of which may be idle.
func testLimits(conns int) Limits {
	return Limits{Open: conns, Idle: conns, IdleTimeout: time.Minute, SafeIdleTime: time.Hour, BufferSize: 4096}
}

func newTestPool(addr string, limits Limits) *Pool {
	return New(addr, limits, func(run func()) { go run() }, zap.NewNop())
}

func mustGet(t *testing.T, p *Pool) *Conn {
	t.Helper()
	conn, err := p.Get(context.Background(), Want{}, time.Now().Add(time.Minute))
	if err != nil {
		t.Fatalf("Get: %v", err)
	}
	return conn
}

// getAsync calls Get in the background, drops the connection and sends the error on the returned
// channel.
func (p *Pool) getAsync(deadline time.Time) <-chan error {
	out := make(chan error, 1)
	go func() {
		conn, err := p.Get(context.Background(), Want{}, deadline)
		if err == nil {
			p.Drop(conn)
		}
		out <- err
	}()
	return out
}

// awaitWaiters blocks until exactly n requests are queued for a connection.
func (p *Pool) awaitWaiters(t *testing.T, n int) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()

	for deadline := time.Now().Add(time.Minute); ; <-tick.C {
		p.mu.Lock()
		got := len(p.waiters)
		p.mu.Unlock()
		if got == n {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d requests are waiting for a connection, want %d", got, n)
		}
	}
}

func TestConnectionIsNotUsedCloseToBackendsIdleTimeout(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		announced, idle time.Duration
		isFinal, reused bool
	}{
		{0, time.Minute, true, true},
		{0, 30 * time.Minute, true, false},
		{0, 30 * time.Minute, false, true},
		{10 * time.Minute, 5 * time.Minute, true, false},
		{10 * time.Minute, 5 * time.Minute, false, false},
		{5 * time.Hour, 2 * time.Hour, true, true},
	} {
		limits := testLimits(1)
		limits.SafeIdleTime = 30 * time.Minute
		p := newTestPool(idleBackend(t), limits)
		t.Cleanup(p.Close)

		first := mustGet(t, p)
		first.RecordResponse(&httpmsg.Response{IdleTimeout: tt.announced})
		first.answered = first.answered.Add(-tt.idle)
		p.Put(first)

		second, err := p.Get(t.Context(), Want{IsFinal: tt.isFinal}, time.Now().Add(time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		if reused := second == first; reused != tt.reused {
			t.Errorf("case %+v: connection reused = %v", tt, reused)
		}
		p.Drop(second)
	}
}

// The next close could cross a write, so the pool must stay further away from it.
func TestPoolGrowsCautiousIfBackendClosesIdleConnectionsSoon(t *testing.T) {
	t.Parallel()
	for closedAfter, wantReuse := range map[time.Duration]bool{time.Minute: true, 50 * time.Minute: false, 2 * time.Hour: true} {
		p := newTestPool(idleBackend(t), testLimits(1))
		t.Cleanup(p.Close)

		closed := mustGet(t, p)
		closed.answered = closed.answered.Add(-closedAfter)
		if err := closed.Conn.Conn.(*net.TCPConn).CloseRead(); err != nil { // like a close by the backend
			t.Fatal(err)
		}
		p.Put(closed)

		next := mustGet(t, p)
		next.answered = next.answered.Add(-30 * time.Minute)
		if got := p.isReusable(next, true); got != wantReuse {
			t.Errorf("after a close at %v: connection is reusable = %v, want %v", closedAfter, got, wantReuse)
		}
		p.Drop(next)
	}
}

// When a backend is removed, requests queued for its connections must be woken so that they can try
// another backend.
func TestQueuedRequestsWakeWhenPoolCloses(t *testing.T) {
	t.Parallel()
	p := newTestPool(idleBackend(t), testLimits(1))
	deadline := time.Now().Add(time.Hour)
	conn := mustGet(t, p)
	first, second := p.getAsync(deadline), p.getAsync(deadline)
	p.awaitWaiters(t, 2)

	p.Close()
	for _, ch := range []<-chan error{first, second} {
		select {
		case err := <-ch:
			if !errors.Is(err, ErrClosed) {
				t.Errorf("queued Get returned %v, want %v", err, ErrClosed)
			}
		case <-time.After(time.Minute):
			t.Fatal("Get is still blocked a minute after Close")
		}
	}

	p.Put(conn)
	if n := p.Size(); n != 0 {
		t.Errorf("%d connections are open, want 0", n)
	}
}

// After the limit is lowered, closed connections must not be replaced until the pool is below the
// new limit.
func TestPoolShrinksWhenItsLimitIsLowered(t *testing.T) {
	t.Parallel()
	limits := testLimits(3)
	p := newTestPool(idleBackend(t), limits)
	deadline := time.Now().Add(time.Hour)
	var taken []*Conn
	for range 3 {
		taken = append(taken, mustGet(t, p))
	}
	waiting := p.getAsync(deadline)
	p.awaitWaiters(t, 1)

	limits.Open = 1
	p.Configure(limits)
	for i, conn := range taken {
		p.awaitWaiters(t, 1)
		p.Drop(conn)
		if i < 2 && p.Size() != 2-i {
			t.Errorf("pool size after dropping %d connections = %d, want %d", i+1, p.Size(), 2-i)
		}
	}

	if err := <-waiting; err != nil {
		t.Errorf("Get failed after waiting for a connection: %v", err)
	}
	if n := p.Size(); n != 0 {
		t.Errorf("%d connections are open, want 0", n)
	}
}

// If the leader changes while a write is being sent, either BindToLeader must return false or
// AbortWrites must close the connection.
func TestLeaderChangeAlwaysAbortsConcurrentWrite(t *testing.T) {
	t.Parallel()
	for round := range 300 {
		// Each round needs its own listener, because some kernels queue only 128 connections.
		p := newTestPool(idleBackend(t), testLimits(1))
		conn := mustGet(t, p)

		elected := make(chan struct{})
		go func() { defer close(elected); p.AbortWrites(2) }()
		switch round % 3 {
		case 0:
			<-elected // let AbortWrites win the race
		case 1:
			runtime.Gosched()
		}
		bound := p.BindToLeader(conn, 1)
		<-elected

		p.mu.Lock()
		aborted := conn.aborted
		p.mu.Unlock()
		if bound && !aborted {
			t.Fatal("a write's connection to the old leader is still open after AbortWrites")
		}

		p.Put(conn)
		want := 1
		if aborted {
			want = 0
		}
		if n := p.Size(); n != want {
			t.Fatalf("pool size after returning the connection = %d, want %d (connection aborted: %v)", n, want, aborted)
		}
		p.Close()
	}
}

// AbortWrites must fail the waiters, but not close a previously bound connection that has since
// been reused for another request.
func TestLeaderChangeLeavesUnrelatedConnectionsOpen(t *testing.T) {
	t.Parallel()
	p := newTestPool(idleBackend(t), testLimits(1))
	deadline := time.Now().Add(time.Hour)
	conn := mustGet(t, p)
	conn.bound.Store(true)
	p.Put(conn)
	if again := mustGet(t, p); again != conn {
		t.Fatal("Get opened a new connection instead of reusing the idle one")
	}
	waiting := p.getAsync(deadline)
	p.awaitWaiters(t, 1)

	if n := p.AbortWrites(1); n != 0 {
		t.Errorf("AbortWrites closed %d connections, want 0", n)
	}
	if err := <-waiting; !errors.Is(err, ErrNewLeader) {
		t.Errorf("queued Get returned %v, want ErrNewLeader", err)
	}
	if _, err := conn.Conn.Write([]byte("x")); err != nil {
		t.Errorf("write on the reused connection failed after AbortWrites: %v", err)
	}
}

// The pool should dial once per request, but no more than maxDials at a time.
func TestPoolLimitsConcurrentDials(t *testing.T) {
	t.Parallel()
	limits := Limits{Open: 10 * maxDials, Idle: 1, IdleTimeout: time.Minute, BufferSize: 4096}
	dials := make(chan func(), limits.Open) // dials do not start until the test runs them
	p := New(idleBackend(t), limits, func(run func()) { dials <- run }, zap.NewNop())
	defer p.Close()

	var results []<-chan error
	for i := range maxDials + 2 {
		results = append(results, p.getAsync(time.Now().Add(time.Minute)))
		p.awaitWaiters(t, i+1)
	}
	if len(dials) != maxDials {
		t.Fatalf("%d dials are in flight, want %d", len(dials), maxDials)
	}

	for _, result := range results {
		dial := <-dials
		dial()
		if err := <-result; err != nil {
			t.Fatal(err)
		}
	}
	if n := p.Size(); n != 0 {
		t.Errorf("%d connections are open, want 0", n)
	}
}

func TestPoolReusesTLSConnections(t *testing.T) {
	t.Parallel()
	backend := httptest.NewTLSServer(http.NotFoundHandler())
	defer backend.Close()

	p := newTestPool(backend.Listener.Addr().String(), testLimits(4))
	defer p.Close()
	config := backend.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
	config.ServerName = "example.com" // matches httptest's certificate
	p.TLS.Store(config)

	conn := mustGet(t, p)
	p.Put(conn)
	if again := mustGet(t, p); again != conn {
		t.Error("Get opened a new connection instead of reusing the idle one")
	}
	if err := conn.CloseWrite(); err != nil {
		t.Errorf("CloseWrite: %v", err)
	}
	p.Drop(conn)
}

// A handshake should continue after its request times out, and later requests should wait for it
// rather than start another.
func TestTLSHandshakeContinuesAfterRequestTimesOut(t *testing.T) {
	t.Parallel()
	var handshakes atomic.Int64
	proceed := make(chan struct{})
	backend := httptest.NewUnstartedServer(http.NotFoundHandler())
	backend.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		handshakes.Add(1)
		<-proceed
		return nil, nil
	}}
	backend.StartTLS()
	defer backend.Close()

	limits := Limits{Open: 4, Idle: 4, IdleTimeout: time.Minute, BufferSize: 4096, ConnectTimeout: time.Minute}
	p := newTestPool(backend.Listener.Addr().String(), limits)
	defer p.Close()
	config := backend.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
	config.ServerName = "example.com"                           // matches httptest's certificate
	config.ClientSessionCache = tls.NewLRUClientSessionCache(1) // so that the server sends a ticket
	p.TLS.Store(config)

	for range 3 {
		if err := <-p.getAsync(time.Now().Add(20 * time.Millisecond)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Get during the handshake returned %v, want a timeout", err)
		}
	}

	close(proceed)
	harness.Eventually(t, "an idle connection", func() error {
		p.mu.Lock()
		defer p.mu.Unlock()
		if len(p.idle) == 0 {
			return errors.New("no connection is idle")
		}
		return nil
	})

	if err := <-p.getAsync(time.Now().Add(time.Minute)); err != nil {
		t.Errorf("Get after the handshake: %v", err)
	}
	if got := handshakes.Load(); got != 1 {
		t.Errorf("backend saw %d handshakes, want 1", got)
	}
}

// One response is evicted for each request that another client has waiting, until the slow client
// is down to half of the connections.
func TestPoolEvictsSlowClientOnlyWhenOthersAreWaiting(t *testing.T) {
	t.Parallel()
	p := newTestPool(idleBackend(t), testLimits(4))
	deadline := time.Now().Add(time.Hour)
	slow, other := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
	for range 4 {
		if _, err := p.Get(context.Background(), Want{Client: slow}, deadline); err != nil {
			t.Fatal(err)
		}
		p.TrackLongRunning(slow)
	}

	for i, c := range []struct {
		client netip.Addr
		want   bool
	}{{slow, false}, {other, true}, {other, true}, {other, false}} {
		go func() { _, _ = p.Get(context.Background(), Want{Client: c.client}, deadline) }() // returns when the pool is closed
		p.awaitWaiters(t, i+1)
		if got := p.TryEvict(slow); got != c.want {
			t.Errorf("with %d requests waiting, TryEvict(slow client) = %v, want %v", i+1, got, c.want)
		}
		if p.TryEvict(slow) {
			t.Errorf("with %d requests waiting, a second TryEvict succeeded, want at most one eviction per request", i+1)
		}
	}
	p.Close()
}
