// Package httpserver configures fasthttp.Server for every HTTP port on the nodes and the balancer.
// It adds what fasthttp lacks: reloadable limits, strict validation, draining without losing
// requests, PROXY headers, and TLS and plaintext on the same port. See DESIGN.md for details.
//
// Interpreting requests is left to the Handler.
package httpserver

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/network/sock"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// Handler responds to requests.
type Handler interface {
	// Serve fills Exchange.Response, in the goroutine of the connection. It may block.
	Serve(x *Exchange)
	// AddErrorHeaders adds the headers of the service to an error response that the server makes
	// itself. wasServed reports whether Serve got the request, and has panicked. Exchange.Head has
	// no Method if the request could not be parsed.
	AddErrorHeaders(x *Exchange, wasServed bool)
}

// Config has the settings of a Server. Only Limits can change later: see Server.SetLimits.
type Config struct {
	Limits  Limits
	TLS     *tls.Config // for clients that use TLS; nil if only plain connections are accepted
	TLSOnly bool        // plain connections get status 400
	// PlainPaths are served on plain connections in spite of TLSOnly.
	PlainPaths []string
	// WantsBody is called before a client gets "100 Continue". If it returns false, it must have
	// filled the response. If it is nil, all bodies are wanted.
	WantsBody func(*Exchange) bool
	// IdleGrace is how long Shutdown waits for another request on each idle connection. Its
	// response has the header "Connection: close", so that the client does not send a request while
	// the server closes the connection.
	IdleGrace time.Duration
}

// Server serves one port.
type Server struct {
	fast        fasthttp.Server
	handler     Handler
	config      Config
	limits      atomic.Pointer[Limits] // the present ones; config.Limits has the first ones
	memory      connlimit.Shares       // of Limits.MemoryBytes
	resumeSlots chan struct{}          // has an element for each resumed request: see maxResuming
	log         *zap.Logger

	port        port
	ln          *connlimit.Listener       // accepts from port
	accepting   sync.Mutex                // locked while Serve runs
	acceptUntil atomic.Pointer[time.Time] // set when the port is being closed
	isDraining  atomic.Bool

	plain    atomic.Uint64 // see Stats
	refused  atomic.Uint64
	refusing atomic.Int32 // refused connections that are still open

	mu    sync.Mutex
	conns map[*Conn]struct{}
	open  atomic.Int64 // len(conns), for readers without the lock
}

// port is what a Server needs of a TCP or Unix listener.
type port interface {
	net.Listener
	SetDeadline(time.Time) error
}

// New returns a Server for a TCP or Unix listener. The owner must call Close, which closes ln.
func New(ln net.Listener, c Config, log *zap.Logger) *Server {
	s := &Server{
		config:      c,
		log:         log,
		port:        ln.(port),
		ln:          connlimit.New(ln, c.Limits.Conns, log),
		resumeSlots: make(chan struct{}, maxResuming),
		conns:       make(map[*Conn]struct{}),
	}
	s.ln.Setting = "max-connections"
	s.limits.Store(&c.Limits)
	s.fast = fasthttp.Server{
		Handler:        s.handle,
		ErrorHandler:   s.handleError,
		ExpectHandler:  s.handleExpect,
		HeaderReceived: hideBody,
		ConnState:      trackState,
		Logger:         debugLogger{log},

		Concurrency:     1 << 24, // connlimit has the actual limit
		ReadBufferSize:  c.Limits.HeaderBytes,
		WriteBufferSize: maxUncounted,

		StreamRequestBody: true, // fasthttp reads no body, but so keeps its buffer between requests
		ReduceMemoryUsage: true, // also sends each response immediately, if requests are pipelined

		DisableHeaderNamesNormalizing: true,
		DisablePreParseMultipartForm:  true,
		NoDefaultServerHeader:         true,
		NoDefaultContentType:          true,
		SecureErrorLogMessage:         true,
		LazyRequestTime:               true,
	}
	return s
}

// debugLogger logs what fasthttp reports at debug level, so that clients cannot fill the log.
type debugLogger struct{ log *zap.Logger }

func (l debugLogger) Printf(format string, args ...any) {
	l.log.Debug("http server", zap.String("detail", fmt.Sprintf(format, args...)))
}

// Addr returns the address of the port.
func (s *Server) Addr() net.Addr { return s.ln.Addr() }

// SetLimits changes the limits for all connections, from their next request on. HeaderBytes has an
// effect only up to its first value, which is the size of fasthttp's buffers.
func (s *Server) SetLimits(l Limits) {
	s.limits.Store(&l)
	s.ln.SetLimit(l.Conns)
}

// Serve accepts connections, and starts a goroutine for each, in which fasthttp calls h. Serve
// returns nil after Shutdown or Close.
func (s *Server) Serve(h Handler) error {
	s.accepting.Lock()
	defer s.accepting.Unlock()
	s.handler = h
	for {
		accepted, err := s.accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept connections: %w", err)
		}
		c := newConn(s, accepted)
		s.mu.Lock()
		s.conns[c] = struct{}{}
		s.open.Store(int64(len(s.conns)))
		s.mu.Unlock()
		if s.ln.Admit(&c.client, c, c.Client()) {
			go c.serve()
		} else {
			c.rejectOverLimit()
		}
	}
}

// accept returns the next connection. While the port is being closed, it returns those that are in
// the accept queue, because Linux would reset them.
func (s *Server) accept() (net.Conn, error) {
	for {
		if until := s.acceptUntil.Load(); until != nil {
			if time.Now().After(*until) || !sock.IsReadable(s.port) {
				return nil, net.ErrClosed
			}
			_ = s.port.SetDeadline(*until) // if this fails, so does Accept
		}
		c, err := s.ln.Accept()
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return c, err
		}
	}
}

// Stats are counters of a Server.
type Stats struct {
	Open    int    // connections
	Refused uint64 // connections that were refused because all others were busy
	Evicted uint64 // idle connections that were closed to make room for others
	Plain   uint64 // connections without TLS to a port that accepts both
	Memory  int64  // reserved bytes: see Limits.MemoryBytes
}

// Stats returns the current counters.
func (s *Server) Stats() Stats {
	return Stats{
		Open:    s.ln.Open(),
		Refused: s.refused.Load(),
		Evicted: s.ln.Evicted(),
		Plain:   s.plain.Load(),
		Memory:  s.memory.Used(),
	}
}

// Drain makes the server close each connection after its next response. The port stays open.
func (s *Server) Drain() { s.isDraining.Store(true) }

// IsDraining reports whether Drain was called, or the port is being closed.
func (s *Server) IsDraining() bool { return s.isDraining.Load() }

// IsClosing reports whether ClosePort, Shutdown or Close was called.
func (s *Server) IsClosing() bool { return s.acceptUntil.Load() != nil }

// Shutdown closes the port, and blocks until all connections except tunnels have ended, or ctx has.
// fasthttp's own Shutdown closes idle connections immediately, which loses requests on their way.
func (s *Server) Shutdown(ctx context.Context) error {
	portErr := s.ClosePort()
	waitErr := await(ctx, func() bool { return s.HasConn(func(time.Time) bool { return true }) })
	return errors.Join(portErr, waitErr)
}

// HasConn reports whether a connection is open that is not a tunnel, and for whose time of opening
// matches returns true. It also ends the connections that have been idle for Config.IdleGrace, so
// call it only after Drain.
func (s *Server) HasConn(matches func(opened time.Time) bool) (isFound bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.endIfIdle()
		if !c.isTunnel.Load() && matches(processStart.Add(c.opened)) {
			isFound = true
		}
	}
	return isFound
}

// AwaitTunnels blocks after Shutdown until all connections have ended, or ctx has.
func (s *Server) AwaitTunnels(ctx context.Context) error {
	return await(ctx, func() bool { return s.open.Load() > 0 })
}

// Close closes the port and all connections. It returns when no handler is running any more.
func (s *Server) Close() error {
	err := s.ClosePort()
	_ = await(context.Background(), s.closeConns) // fails only if the context is done
	return err
}

// Abort closes the port and cuts all connections, so that no response is sent any more. It does not
// wait for the handlers: call Close for that.
func (s *Server) Abort() {
	_ = s.ClosePort() // Close tries again, and returns the error
	s.closeConns()
}

// closeConns cuts all open connections, and reports whether there were any.
func (s *Server) closeConns() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.CloseSoon()
	}
	return len(s.conns) > 0
}

// ClosePort closes the port after Serve has accepted the connections that arrived before.
func (s *Server) ClosePort() error {
	const maxAcceptTime = time.Second // clients that keep connecting must not keep the port open
	s.Drain()
	s.acceptUntil.CompareAndSwap(nil, new(time.Now().Add(maxAcceptTime)))
	_ = s.port.SetDeadline(time.Now()) // wakes Serve; fails only if the port is closed
	s.accepting.Lock()
	defer s.accepting.Unlock()
	if err := s.ln.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// await blocks until mustWait returns false, or ctx is done.
func await(ctx context.Context, mustWait func() bool) error {
	tick := time.Tick(5 * time.Millisecond)
	for mustWait() {
		select {
		case <-tick:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
