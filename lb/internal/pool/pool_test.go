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

	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// acceptor returns the address of a backend that accepts connections and sends nothing.
func acceptor(t *testing.T) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	return ln.Addr().String()
}

// want calls Get in a goroutine, and returns a channel for the error.
func (p *Pool) want(deadline time.Time) <-chan error {
	out := make(chan error, 1)
	go func() {
		u, err := p.Get(context.Background(), netip.Addr{}, deadline, false)
		if err == nil {
			p.Drop(u)
		}
		out <- err
	}()
	return out
}

func (p *Pool) waiters(t *testing.T, n int) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(time.Minute); ; <-tick.C {
		p.mu.Lock()
		got := len(p.waiting)
		p.mu.Unlock()
		if got == n {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%d wait, want %d", got, n)
		}
	}
}

// A request that waits for a connection to a backend that is removed can try another backend at once.
func TestPoolCloseWakesWaiters(t *testing.T) {
	t.Parallel()
	p := New(acceptor(t), Limits{Open: 1, Idle: 1, IdleFor: time.Minute, BufferSize: 4096}, func(run func()) { go run() }, zap.NewNop())
	far := time.Now().Add(time.Hour)
	u, err := p.Get(context.Background(), netip.Addr{}, far, false)
	if err != nil {
		t.Fatal(err)
	}
	first, second := p.want(far), p.want(far)
	p.waiters(t, 2)
	p.Close()
	for _, ch := range []<-chan error{first, second} {
		select {
		case err := <-ch:
			if !errors.Is(err, ErrClosed) {
				t.Errorf("the wait ended with %v, want %v", err, ErrClosed)
			}
		case <-time.After(time.Minute):
			t.Fatal("it still waits")
		}
	}
	p.Put(u)
	if n := p.Size(); n != 0 {
		t.Errorf("%d connections are open, want 0", n)
	}
}

// After a reload with a lower limit, closed connections are only replaced when there are fewer than
// the limit.
func TestPoolShrinks(t *testing.T) {
	t.Parallel()
	limits := Limits{Open: 3, Idle: 3, IdleFor: time.Minute, BufferSize: 4096}
	p := New(acceptor(t), limits, func(run func()) { go run() }, zap.NewNop())
	far := time.Now().Add(time.Hour)
	var taken []*Conn
	for range 3 {
		u, err := p.Get(context.Background(), netip.Addr{}, far, false)
		if err != nil {
			t.Fatal(err)
		}
		taken = append(taken, u)
	}
	waiting := p.want(far)
	p.waiters(t, 1)
	limits.Open = 1
	p.Configure(limits)
	for i, u := range taken {
		p.waiters(t, 1)
		p.Drop(u)
		if i < 2 && p.Size() != 2-i {
			t.Errorf("after %d ended, %d are open, want %d", i+1, p.Size(), 2-i)
		}
	}
	if err := <-waiting; err != nil {
		t.Error(err)
	}
	if n := p.Size(); n != 0 {
		t.Errorf("%d connections are open, want 0", n)
	}
}

// If another leader is published while a write is being sent, either Claim returns false or
// AbortWrites closes the connection.
func TestClaimOrBreak(t *testing.T) {
	t.Parallel()
	far := time.Now().Add(time.Hour)
	for round := range 300 {
		// Each round needs its own listener, because some kernels queue only 128 connections.
		addr := acceptor(t)
		p := New(addr, Limits{Open: 1, Idle: 1, IdleFor: time.Minute, BufferSize: 4096}, func(run func()) { go run() }, zap.NewNop())
		u, err := p.Get(context.Background(), netip.Addr{}, far, false)
		if err != nil {
			t.Fatal(err)
		}
		elected := make(chan struct{})
		go func() { defer close(elected); p.AbortWrites(2) }()
		switch round % 3 {
		case 0:
			<-elected // it is too late
		case 1:
			runtime.Gosched()
		}
		claimed := p.BindToLeader(u, 1)
		<-elected
		p.mu.Lock()
		broken := u.broken
		p.mu.Unlock()
		if claimed && !broken {
			t.Fatal("the write stays with a leader that was replaced")
		}
		p.Put(u)
		if n := p.Size(); broken && n != 0 || !broken && n != 1 {
			t.Fatalf("broken: %v, and %d connections are kept, want none if broken and 1 otherwise", broken, n)
		}
		p.Close()
	}
}

// AbortWrites does not close a connection that serves another request after its claim. It ends the
// waits for a connection.
func TestAbortWritesSparesOthers(t *testing.T) {
	t.Parallel()
	p := New(acceptor(t), Limits{Open: 1, Idle: 1, IdleFor: time.Minute, BufferSize: 4096}, func(run func()) { go run() }, zap.NewNop())
	far := time.Now().Add(time.Hour)
	get := func() *Conn {
		t.Helper()
		u, err := p.Get(context.Background(), netip.Addr{}, far, false)
		if err != nil {
			t.Fatal(err)
		}
		return u
	}
	u := get()
	u.isBound.Store(true)
	p.Put(u)
	if again := get(); again != u {
		t.Fatal("the connection was not kept")
	}
	waiting := p.want(far)
	p.waiters(t, 1)
	if n := p.AbortWrites(1); n != 0 {
		t.Errorf("%d were broken off, want 0", n)
	}
	if err := <-waiting; !errors.Is(err, ErrNewLeader) {
		t.Errorf("the wait ended with %v, want ErrNewLeader", err)
	}
	if _, err := u.Conn.Write([]byte("x")); err != nil {
		t.Errorf("the other request's connection: got %v, want it to stay open", err)
	}
}

// The pool opens a limited number of connections at the same time, and one for each request.
func TestPoolDialsAFewAtOnce(t *testing.T) {
	t.Parallel()
	limits := Limits{Open: 10 * maxDials, Idle: 1, IdleFor: time.Minute, BufferSize: 4096}
	dials := make(chan func(), limits.Open) // they never begin, unless the test runs them
	p := New(acceptor(t), limits, func(run func()) { dials <- run }, zap.NewNop())
	defer p.Close()
	var results []<-chan error
	for i := range maxDials + 2 {
		results = append(results, p.want(time.Now().Add(time.Minute)))
		p.waiters(t, i+1)
	}
	if len(dials) != maxDials {
		t.Fatalf("%d connections are being opened, want %d", len(dials), maxDials)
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

// Connections with TLS are used again.
func TestPoolWithTLS(t *testing.T) {
	t.Parallel()
	backend := httptest.NewTLSServer(http.NotFoundHandler())
	defer backend.Close()
	p := New(backend.Listener.Addr().String(), Limits{Open: 4, Idle: 4, IdleFor: time.Minute, BufferSize: 4096}, func(run func()) { go run() }, zap.NewNop())
	defer p.Close()
	config := backend.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
	config.ServerName = "example.com" // of the test certificate
	p.TLS.Store(config)
	get := func() *Conn {
		t.Helper()
		u, err := p.Get(context.Background(), netip.Addr{}, time.Now().Add(time.Minute), false)
		if err != nil {
			t.Fatal(err)
		}
		return u
	}
	u := get()
	p.Put(u)
	if again := get(); again != u {
		t.Error("the connection was not kept")
	}
	if err := u.CloseWrite(); err != nil {
		t.Error(err)
	}
	p.Drop(u)
}

// A handshake goes on when its request stops waiting. Later requests wait for the same one.
func TestHandshakeOutlastsItsRequest(t *testing.T) {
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
	limits := Limits{Open: 4, Idle: 4, IdleFor: time.Minute, BufferSize: 4096, ConnectTimeout: time.Minute}
	p := New(backend.Listener.Addr().String(), limits, func(run func()) { go run() }, zap.NewNop())
	defer p.Close()
	config := backend.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
	config.ServerName = "example.com"                           // of the test certificate
	config.ClientSessionCache = tls.NewLRUClientSessionCache(1) // so that the server sends a ticket
	p.TLS.Store(config)
	for range 3 {
		if err := <-p.want(time.Now().Add(20 * time.Millisecond)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("during the handshake: got %v, want a timeout", err)
		}
	}
	close(proceed)
	harness.Eventually(t, "an idle connection", func() error {
		p.mu.Lock()
		defer p.mu.Unlock()
		if len(p.idle) == 0 {
			return errors.New("there is none")
		}
		return nil
	})
	if err := <-p.want(time.Now().Add(time.Minute)); err != nil || handshakes.Load() != 1 {
		t.Errorf("got error %v after %d handshakes, want a connection after 1", err, handshakes.Load())
	}
}

// A long response ends only for a request of another client, once for each, and leaves its client
// half of the connections.
func TestYield(t *testing.T) {
	t.Parallel()
	p := New(acceptor(t), Limits{Open: 4, Idle: 4, IdleFor: time.Minute, BufferSize: 4096}, func(run func()) { go run() }, zap.NewNop())
	far := time.Now().Add(time.Hour)
	slow, other := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
	for range 4 {
		if _, err := p.Get(context.Background(), slow, far, false); err != nil {
			t.Fatal(err)
		}
		p.BeginLong(slow)
	}
	for i, c := range []struct {
		waits netip.Addr
		want  bool
	}{{slow, false}, {other, true}, {other, true}, {other, false}} {
		go func() { _, _ = p.Get(context.Background(), c.waits, far, false) }() // ends with the pool
		p.waiters(t, i+1)
		if got := p.TryEvict(slow); got != c.want {
			t.Errorf("with %d waiting requests: %v, want %v", i+1, got, c.want)
		}
		if p.TryEvict(slow) {
			t.Errorf("with %d waiting requests, two responses end for the last one", i+1)
		}
	}
	p.Close()
}
