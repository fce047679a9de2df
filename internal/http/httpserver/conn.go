package httpserver

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/network/sock"
)

const (
	// If the client may still be sending, we do a lingering close and discard its data for a while.
	// Closing immediately would cause a reset that can destroy the response (RFC 9112, section
	// 9.6).
	lingerIdleTimeout = 5 * time.Second  // maximum wait for more data
	lingerTimeout     = 30 * time.Second // maximum total duration

	// writeChunkBytes is how much of a large response the client must read within each
	// Limits.WriteTimeout.
	writeChunkBytes = 256 << 10
	// overLimitTimeout is the write timeout for a response that exceeds the memory limit. It is too
	// late to reject the request by then, and clients that read promptly are unaffected.
	overLimitTimeout = time.Second

	// minConnsToYield is the number of connections at which other goroutines are usually runnable.
	// With fewer, runtime.Gosched would just wake a thread for nothing.
	minConnsToYield = 12
)

// phase identifies what a connection is waiting for, which determines its read timeout.
type phase uint8

const (
	phaseIdle phase = iota // waiting for the first byte of a request
	phaseHead              // reading the headers
	phaseBody              // reading the body
)

// Conn wraps a client connection for fasthttp. It enforces the timeouts in Limits itself, because
// fasthttp's cannot be reloaded and apply to the whole body. Unless noted otherwise, its methods
// must be called from the goroutine that serves the connection.
type Conn struct {
	server   *Server
	socket   *sock.Conn
	stream   net.Conn  // the TLS connection if there is one, otherwise the socket
	tls      *tls.Conn // nil for plaintext connections
	client   connlimit.Client
	opened   time.Duration // relative to processStart
	peer     netip.AddrPort
	ip       []byte // cached result of IP
	exchange Exchange

	// Read state; see read.go.
	phase      phase
	phaseStart time.Time // in phaseHead, zero until a second read is needed
	head       http1.HeadScanner
	unread     []byte      // received but not yet consumed
	buffer     *readBuffer // pooled buffer backing unread, if any
	reads      uint64      // see Exchange.Arrival

	lingerOnClose   bool
	overMemoryLimit bool // the current response exceeds the client's share of Limits.MemoryBytes

	serving       sync.Mutex // see serveRequests
	afterClose    func()     // if set, Close runs this in a new goroutine instead of closing
	wasSuspended  bool       // the last request was suspended
	hasResumeSlot bool       // see maxResuming

	// These fields are accessed by other goroutines.
	aborted   atomic.Bool  // see Exchange.AbortBody
	idleSince atomic.Int64 // nanoseconds since processStart; 0 during a request or TLS handshake
	isTunnel  atomic.Bool
	// freshUntil is the time until which dataIsStale can skip its system call, in
	// nanoseconds since processStart.
	freshUntil atomic.Int64
	ageUnknown atomic.Bool // the kernel does not report when data arrived
}

// processStart is the reference point for timestamps stored as integers, which keeps them
// monotonic.
var processStart = time.Now()

func newConn(s *Server, accepted net.Conn) *Conn {
	c := &Conn{server: s, socket: sock.New(accepted)}
	c.stream = c.socket
	c.exchange.server = s
	c.exchange.conn = c
	if addr, ok := accepted.RemoteAddr().(*net.TCPAddr); ok {
		c.setPeer(addr)
	}

	c.setIdle()
	c.opened = c.phaseStart.Sub(processStart)
	return c
}

func (c *Conn) setPeer(addr *net.TCPAddr) {
	peer := addr.AddrPort()
	c.peer = netip.AddrPortFrom(peer.Addr().Unmap(), peer.Port())
}

// serve handles the connection until it is closed.
func (c *Conn) serve() {
	if !c.handshake() {
		_ = c.Close()
		return
	}
	c.serveRequests()
}

// serveRequests hands the connection to fasthttp. Calls are serialised because an earlier one that
// was still returning would remove the new entry from fasthttp's table of idle connections.
func (c *Conn) serveRequests() {
	c.serving.Lock()
	defer c.serving.Unlock()
	_ = c.server.fast.ServeConn(c) // calls Close; any error was caused by the client
}

// setIdle marks the connection as waiting for a request, which makes it eligible for eviction.
func (c *Conn) setIdle() {
	c.phase = phaseIdle
	c.head = http1.HeadScanner{}
	c.phaseStart = time.Now()
	c.idleSince.Store(int64(c.phaseStart.Sub(processStart)))
	c.client.SetIdle(c.phaseStart)
}

// startRequest records that the first byte of a request has arrived.
func (c *Conn) startRequest() {
	c.phase = phaseHead
	c.phaseStart = time.Time{}
	c.idleSince.Store(0)
}

// closeIfIdle shuts down the read side if the connection has been idle for Config.IdleGrace. A
// request that has just arrived is still served. It is safe to call from any goroutine.
func (c *Conn) closeIfIdle() {
	idleSince := c.idleSince.Load()
	if idleSince == 0 {
		return
	}

	graceStart := time.Duration(max(idleSince, c.server.graceStart.Load()))
	if time.Since(processStart)-graceStart > c.server.config.IdleGrace {
		_ = c.socket.CloseRead() // fails if already closed
	}
}

// Write implements net.Conn. The deadline is renewed for each chunk so that slow clients can
// receive large responses.
func (c *Conn) Write(p []byte) (total int, err error) {
	c.releaseResumeSlot() // a slow client must not delay others
	timeout := c.server.limits.Load().WriteTimeout
	if c.overMemoryLimit {
		timeout = min(timeout, overLimitTimeout)
	}

	for chunk := range slices.Chunk(p, writeChunkBytes) {
		_ = c.socket.SetWriteDeadline(time.Now().Add(timeout))
		n, err := c.stream.Write(chunk)
		total += n
		if err != nil {
			return total, err
		}
	}
	return total, nil
}

// SetReadDeadline implements net.Conn. It has no effect.
func (c *Conn) SetReadDeadline(time.Time) error { return nil }

// SetWriteDeadline implements net.Conn. It has no effect.
func (c *Conn) SetWriteDeadline(time.Time) error { return nil }

// SetDeadline implements net.Conn. It has no effect.
func (c *Conn) SetDeadline(time.Time) error { return nil }

// closeAfterResponse arranges for the connection to be closed after the current response.
func (c *Conn) closeAfterResponse() {
	c.exchange.Response.SetConnectionClose()
	c.lingerOnClose = true
}

// Close implements net.Conn. fasthttp calls it when it is done with the connection; other
// goroutines must use CloseSoon. If the request is suspended, the connection stays open.
func (c *Conn) Close() error {
	c.releaseResumeSlot()
	if afterClose := c.afterClose; afterClose != nil {
		c.afterClose = nil
		go afterClose()
		return nil
	}

	c.exchange.finish()
	if h, ok := c.server.handler.(ConnHandler); ok {
		h.ConnClosed(c)
	}
	c.setUnread(nil)
	if c.lingerOnClose {
		c.linger()
	}
	err := c.stream.Close()

	s := c.server
	s.ln.Release(&c.client)
	s.mu.Lock()
	delete(s.conns, c)
	s.open.Store(int64(len(s.conns)))
	s.mu.Unlock()
	return err
}

// linger half-closes the connection and discards incoming data until the client closes it or a
// timeout expires.
func (c *Conn) linger() {
	err := c.closeWrite()
	c.setIdle()
	raw := c.socket.Conn // still readable after AbortBody
	for err == nil && time.Since(c.phaseStart) < lingerTimeout {
		_ = raw.SetReadDeadline(time.Now().Add(lingerIdleTimeout))
		_, err = io.CopyN(io.Discard, raw, smallBodyBytes)
	}
}

// closeWrite shuts down the write side of the connection.
func (c *Conn) closeWrite() error {
	if c.tls != nil {
		_ = c.tls.CloseWrite() // the call below reports any error
	}
	return c.socket.CloseWrite()
}

// CloseSoon implements connlimit.Owner. It closes the socket, which causes the connection's
// goroutine to exit. It is safe to call from any goroutine.
func (c *Conn) CloseSoon() { _ = c.socket.Close() }

// Reset is like CloseSoon but discards any unsent data, and the client sees an error rather than what
// could pass for the end of a response.
func (c *Conn) Reset() { c.socket.Reset() }

// AfterRequest registers release to be called when the current request is over, which includes its
// streamed response or tunnel. Unlike Exchange.Defer, it can be combined with those. Only one function
// can be registered per request.
func (c *Conn) AfterRequest(release func()) { c.exchange.release = release }

// ClientGone reports whether the client has closed the connection. A half-close counts too, since
// we can't tell the two apart and HTTP clients have no need to half-close.
func (c *Conn) ClientGone() bool { return c.socket.PeerClosed() }

// OnDisconnect calls gone from another goroutine as soon as ClientGone would return true. Nothing may read from
// the connection until stop has returned.
func (c *Conn) OnDisconnect(gone func()) (stop func()) { return c.socket.OnPeerClosed(gone) }

// CancelOnDisconnect returns a context that is cancelled within a second of the client
// disconnecting.
func (c *Conn) CancelOnDisconnect(parent context.Context) (context.Context, context.CancelFunc) {
	const minInterval, maxInterval = 100 * time.Millisecond, time.Second
	ctx, cancel := context.WithCancel(parent)

	var checkAfter func(time.Duration)
	checkAfter = func(interval time.Duration) {
		time.AfterFunc(interval, func() {
			switch {
			case ctx.Err() != nil:
			case c.ClientGone():
				cancel()
			default:
				checkAfter(min(2*interval, maxInterval))
			}
		})
	}

	checkAfter(minInterval)
	return ctx, cancel
}

// Client returns the client's IP address, or the zero value on a Unix socket.
func (c *Conn) Client() netip.Addr { return c.peer.Addr() }

// IP returns the client's IP address as text.
func (c *Conn) IP() []byte {
	if c.ip == nil {
		c.ip = c.peer.Addr().AppendTo(nil)
	}
	return c.ip
}

// RemoteAddr implements net.Conn.
func (c *Conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.peer) }

// LocalAddr implements net.Conn.
func (c *Conn) LocalAddr() net.Addr { return c.socket.LocalAddr() }

// TLS returns the TLS connection state, or nil for a plaintext connection.
func (c *Conn) TLS() *tls.ConnectionState {
	if c.tls == nil {
		return nil
	}
	return new(c.tls.ConnectionState())
}

// Scheme returns "https" if the connection uses TLS and "http" otherwise.
func (c *Conn) Scheme() string {
	if c.tls != nil {
		return "https"
	}
	return "http"
}
