// Package stream forwards TCP connections to the primary or to the replicas of a service, for
// example PostgreSQL. While no backend can take a connection, the connection waits. The package
// relies on package routing's health checks, and parses only PostgreSQL's startup message.
package stream

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/network/dial"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Settings are the limits of a Server.
type Settings struct {
	Conns          int           // connections of clients, including those that wait
	BackendConns   int           // connections to each backend; further ones wait
	HoldTimeout    time.Duration // how long a connection may wait for a backend
	ConnectTimeout time.Duration // for one attempt to connect to a backend
}

// Server forwards connections. Run must run while Serve does.
type Server struct {
	Open   connlimit.Shares       // connections of clients, including those that wait
	Closed *prometheus.CounterVec // connections that have ended, by backend and reason

	// These count the connections since the start that got a backend, by port, and those that got
	// none.
	ToPrimary, ToReplicas, Failed atomic.Uint64

	ctx      context.Context   // ends all connections
	waiting  *connlimit.Shares // connections that wait for a backend, or for its first response
	waited   *atomic.Uint64    // connections that had to wait for a backend, since the start
	registry *routing.Registry
	settings atomic.Pointer[Settings]
	log      *zap.Logger

	running sync.WaitGroup // the goroutines of the clients

	mu      sync.Mutex
	opened  map[net.Conn]time.Time         // when each open connection of a client was accepted
	links   map[*link]func() bool          // the functions stop waiting for the end of ctx
	resting map[*routing.Backend]time.Time // backends that may be shutting down; no connection tries them until then
}

// The reasons why connections end.
const (
	ByClient    = "client"      // the client closed it
	ByBackend   = "backend"     // the backend closed it
	NotPrimary  = "not_primary" // its backend is no longer the primary
	Unreachable = "unreachable" // the host of the client or of the backend does not acknowledge data
	NoBackend   = "no_backend"  // it waited for the hold timeout
	TooMany     = "too_many"    // there were too many connections of clients
	Shutdown    = "shutdown"    // the balancer shut down
)

// New returns a Server whose connections end with ctx. While a connection waits for a backend, the
// Server counts it in waiting. In waited, it counts all connections that had to wait.
func New(ctx context.Context, registry *routing.Registry, settings Settings,
	waiting *connlimit.Shares, waited *atomic.Uint64, log *zap.Logger,
) *Server {
	s := &Server{
		ctx:      ctx,
		waiting:  waiting,
		waited:   waited,
		registry: registry,
		log:      log,
		opened:   map[net.Conn]time.Time{},
		links:    map[*link]func() bool{},
		resting:  map[*routing.Backend]time.Time{},
	}
	s.Closed = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "dengine_lb_connections_closed_total",
		Help: "Closed TCP connections, by backend (empty if there was none) and reason.",
	}, []string{"backend", "reason"})
	s.Configure(settings)
	return s
}

// Configure changes the limits. Connections that wait keep their hold timeout.
func (s *Server) Configure(settings Settings) { s.settings.Store(&settings) }

// Serve forwards the connections of a port to the primary or to the replicas. It returns when the
// port is closed. The connections stay open: see Wait.
func (s *Server) Serve(ln net.Listener, toReplicas bool) error {
	port := connlimit.New(ln, connlimit.Unbounded, s.log) // for the errors of accept(2)
	defer port.Close()
	for {
		c, err := port.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept connections: %w", err)
		}
		s.mu.Lock()
		s.opened[c] = time.Now()
		s.mu.Unlock()
		s.running.Go(func() {
			s.serve(c.(*net.TCPConn), toReplicas)
			_ = c.Close() // an error means that it is closed
			s.mu.Lock()
			delete(s.opened, c)
			s.mu.Unlock()
		})
	}
}

// HasConn reports whether a connection of a client is open for whose time of opening matches returns
// true.
func (s *Server) HasConn(matches func(opened time.Time) bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, opened := range s.opened {
		if matches(opened) {
			return true
		}
	}
	return false
}

// Wait blocks until all connections have ended. All calls of Serve must have returned.
func (s *Server) Wait() { s.running.Wait() }

// serve forwards the connection of a client, and counts why it has ended.
func (s *Server) serve(client *net.TCPConn, toReplica bool) {
	from := connlimit.AddressOf(client)
	var l *link
	var backendName string
	why := TooMany
	if s.Open.TryAcquire(from, 1, int64(s.settings.Load().Conns)) {
		defer s.Open.Release(from, 1)
		l, why = s.connect(client, from, toReplica)
	}
	switch {
	case l != nil:
		if toReplica {
			s.ToReplicas.Add(1)
		} else {
			s.ToPrimary.Add(1)
		}
		backendName = l.backend.Name()
		why = s.join(l)
	case why == TooMany, why == NoBackend:
		s.Failed.Add(1)
	}
	s.Closed.WithLabelValues(backendName, why).Inc()
}

// pause is the time between two checks while there is no primary, and between two attempts to
// connect to a backend.
const pause = 100 * time.Millisecond

// Run closes connections to former primaries and to dead hosts. While there is no primary, it has
// the backends checked more often. It returns when the context of New ends.
func (s *Server) Run() {
	for s.ctx.Err() == nil {
		view := s.registry.View()
		s.mu.Lock()
		for l := range s.links {
			if !l.toReplica && view.FormerPrimary(l.backend) {
				l.end(NotPrimary)
			} else if l.isDead() {
				l.end(Unreachable)
			}
		}
		s.mu.Unlock()
		wait := time.Second
		if view.Leader() == nil {
			wait = pause
			s.registry.CheckAll()
		}
		select {
		case <-view.Changed:
		case <-time.After(wait):
		case <-s.ctx.Done():
		}
	}
}

// connect connects a client to a backend, and waits while that is impossible. Without a backend, it
// returns the reason.
func (s *Server) connect(client *net.TCPConn, from netip.Addr, toReplica bool) (*link, string) {
	settings := s.settings.Load()
	// Idle connections to a dead host end after 10 s. For the others, see isDead.
	dialer := net.Dialer{
		Timeout:         settings.ConnectTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: time.Second, Count: 5},
	}
	until := time.Now().Add(settings.HoldTimeout)
	s.waiting.TryAcquire(from, 1, math.MaxInt64)
	defer s.waiting.Release(from, 1)
	hasWaited := false
	var unreachable []*routing.Backend // since the last wait
	for {
		view := s.registry.View()
		backend := s.reserve(view, toReplica, unreachable)
		if backend != nil {
			backend.Requests.Add(1)
			c, err := dial.Once(s.ctx, &dialer, backend.Pool.Addr)
			if err == nil {
				l := &link{backend: backend, toReplica: toReplica, client: client, server: c.(*net.TCPConn), began: time.Now()}
				s.mu.Lock()
				s.links[l] = context.AfterFunc(s.ctx, func() { l.end(Shutdown) })
				s.mu.Unlock()
				if l.greet() == nil {
					return l, ""
				}
				l.end(ByBackend)
				s.release(l)
				s.remove(l)
			}
			backend.Errors.Add(1)
			s.registry.CheckNow(backend)
			// Try the next backend if this one is unreachable. If only greet has failed, the client
			// may be the cause, so wait first.
			if err != nil {
				backend.Streams.Add(-1)
				s.registry.CheckPort(backend)
				unreachable = append(unreachable, backend)
				wasRefused := errors.Is(err, syscall.ECONNREFUSED) // which took no time
				if (wasRefused || time.Now().Before(until)) && !hasLeft(client) {
					continue
				}
			}
		}
		left := time.Until(until)
		if left <= 0 {
			return nil, NoBackend
		}
		if !hasWaited {
			hasWaited = true
			s.waited.Add(1)
		}
		select {
		case <-view.Changed:
		case <-time.After(min(left, pause)):
		case <-s.ctx.Done():
			return nil, Shutdown
		}
		if hasLeft(client) {
			return nil, ByClient
		}
		unreachable = nil
	}
}

// reserve returns the backend for a new connection, and counts the connection there. It returns nil
// if the connection must wait. It skips the backends that this connection has just failed to reach.
func (s *Server) reserve(view *routing.View, toReplica bool, unreachable []*routing.Backend) (best *routing.Backend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(s.resting, func(_ *routing.Backend, until time.Time) bool { return now.After(until) })
	settings := s.settings.Load()
	isAvailable := func(be *routing.Backend) bool {
		return now.After(s.resting[be]) && !slices.Contains(unreachable, be)
	}
	isBetter := func(a, b *routing.Backend) bool {
		return a.Streams.Load() < b.Streams.Load() && !a.FailsMoreThan(b)
	}
	if toReplica {
		// The turn picks one of several replicas with equally few connections.
		turn := int(s.registry.RoundRobin.Next(1) % routing.MaxBackends)
		for i := range view.Readers {
			node := view.Nodes[view.Readers[(i+turn)%len(view.Readers)]]
			isCandidate := !node.Primary && !node.Unreachable && isAvailable(node.Backend)
			if isCandidate && (best == nil || isBetter(node.Backend, best)) {
				best = node.Backend
			}
		}
	}
	// The primary also serves the port of the replicas while there is no replica.
	if leader := view.Leader(); best == nil && leader != nil && isAvailable(leader) {
		best = leader
	}
	if best == nil || best.Streams.Load() >= int64(settings.BackendConns) {
		return nil
	}
	best.Streams.Add(1)
	return best
}
