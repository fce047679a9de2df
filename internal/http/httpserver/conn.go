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
	// A connection that is closed while its client may still be sending lingers: what arrives is
	// discarded. Otherwise, the client would get a reset instead of the response (RFC 9112, section
	// 9.6).
	lingerIdleTimeout = 5 * time.Second  // the longest pause of the client
	lingerTimeout     = 30 * time.Second // the longest time in total

	// writePartBytes is how much of a long response a client must accept within Limits.WriteTimeout.
	writePartBytes = 256 << 10
	// overLimitTimeout replaces that timeout for a response that the memory limit has no room for. It
	// is too late to refuse the request, and a client that reads its responses loses nothing.
	overLimitTimeout = time.Second

	// manyConns is the number of connections from which other goroutines are usually ready to run. If
	// none is, runtime.Gosched only wakes a thread in vain.
	manyConns = 12
)

// phase is what a connection waits for. It selects the timeout of a read.
type phase uint8

const (
	phaseIdle phase = iota // the first byte of a request
	phaseHead              // the rest of a head
	phaseBody              // more of a body
)

// Conn is a client's connection, as fasthttp gets it. It applies the timeouts of Limits itself,
// because those of fasthttp cannot change, and cover whole bodies. Unless a method says otherwise,
// only the goroutine that serves the connection may call it.
type Conn struct {
	server   *Server
	socket   *sock.Conn
	stream   net.Conn  // socket, or tls
	tls      *tls.Conn // nil if the connection is plain
	client   connlimit.Client
	opened   time.Duration // since processStart
	peer     netip.AddrPort
	ip       []byte // see IP
	exchange Exchange

	phase  phase
	since  time.Time // when the phase began; zero in a head that has needed no second read yet
	head   http1.HeadScanner
	unread []byte      // has arrived, and was not used yet
	buffer *readBuffer // has unread; nil if that is empty or in other memory
	reads  uint64      // see Exchange.Arrival

	mustLinger        bool
	isOverMemoryLimit bool // the current response exceeds the client's share of Limits.MemoryBytes

	serving       sync.Mutex // see serveRequests
	afterClose    func()     // if set, Close runs it in a new goroutine, and leaves the connection open
	wasSuspended  bool       // the last request was suspended
	hasResumeSlot bool       // see maxResuming

	// Other goroutines use the following fields.
	isAborted atomic.Bool  // see Exchange.AbortBody
	idleSince atomic.Int64 // nanoseconds since processStart; 0 during a request
	isTunnel  atomic.Bool
	// presentUntil is maxSilence after data of the client have arrived, in nanoseconds since processStart.
	presentUntil atomic.Int64
	ageUnknown   atomic.Bool // the kernel does not report when data arrived
}

// processStart is the origin of the times that are kept as numbers, so that they are monotonic.
var processStart = time.Now()

func newConn(s *Server, accepted net.Conn) *Conn {
	c := &Conn{server: s, socket: sock.New(accepted)}
	c.stream = c.socket
	c.exchange.server = s
	c.exchange.conn = c
	if addr, isTCP := accepted.RemoteAddr().(*net.TCPAddr); isTCP {
		c.setPeer(addr)
	}
	c.setIdle()
	c.opened = c.since.Sub(processStart)
	return c
}

func (c *Conn) setPeer(addr *net.TCPAddr) {
	peer := addr.AddrPort()
	c.peer = netip.AddrPortFrom(peer.Addr().Unmap(), peer.Port())
}

// serve serves the connection until it closes.
func (c *Conn) serve() {
	if !c.greet() {
		_ = c.Close()
		return
	}
	c.serveRequests()
}

// serveRequests gives the connection to fasthttp. An earlier call may not have returned yet, and
// would then remove this one's entry from fasthttp's table of idle connections.
func (c *Conn) serveRequests() {
	c.serving.Lock()
	defer c.serving.Unlock()
	_ = c.server.fast.ServeConn(c) // calls Close; the errors are the client's
}

// setIdle begins the wait for a request. The connection may be evicted in the meantime.
func (c *Conn) setIdle() {
	c.phase = phaseIdle
	c.head = http1.HeadScanner{}
	c.since = time.Now()
	c.idleSince.Store(int64(c.since.Sub(processStart)))
	c.client.SetIdle(c.since)
}

// beginRequest notes that the first byte of a request has arrived.
func (c *Conn) beginRequest() {
	c.phase = phaseHead
	c.since = time.Time{}
	c.idleSince.Store(0)
}

// endIfIdle ends a connection that has been idle for Config.IdleGrace. A request that has just
// arrived is still read and served. Any goroutine may call it.
func (c *Conn) endIfIdle() {
	since := time.Duration(c.idleSince.Load())
	if since != 0 && time.Since(processStart)-since > c.server.config.IdleGrace {
		_ = c.socket.CloseRead() // fails if the connection has ended
	}
}

// Write implements net.Conn. Each part has its own timeout, so that a slow client gets a long
// response.
func (c *Conn) Write(p []byte) (total int, err error) {
	c.releaseResumeSlot() // a slow client must not delay others
	timeout := c.server.limits.Load().WriteTimeout
	if c.isOverMemoryLimit {
		timeout = min(timeout, overLimitTimeout)
	}
	for part := range slices.Chunk(p, writePartBytes) {
		_ = c.socket.SetWriteDeadline(time.Now().Add(timeout))
		n, err := c.stream.Write(part)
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

// closeAfterResponse makes the current response the last one.
func (c *Conn) closeAfterResponse() {
	c.exchange.Response.SetConnectionClose()
	c.mustLinger = true
}

// Close implements net.Conn. Only fasthttp calls it, when it is done with the connection, which
// stays open if its request is suspended. Others call CloseSoon.
func (c *Conn) Close() error {
	c.releaseResumeSlot()
	if afterClose := c.afterClose; afterClose != nil {
		c.afterClose = nil
		go afterClose()
		return nil
	}
	c.exchange.finish()
	c.setUnread(nil)
	if c.mustLinger {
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

// linger discards what the client still sends, until the client closes the connection.
func (c *Conn) linger() {
	err := c.closeWrite()
	c.setIdle()
	raw := c.socket.Conn // can be read even after AbortBody
	for err == nil && time.Since(c.since) < lingerTimeout {
		_ = raw.SetReadDeadline(time.Now().Add(lingerIdleTimeout))
		_, err = io.CopyN(io.Discard, raw, maxUncounted)
	}
}

// closeWrite tells the client that no more data will come.
func (c *Conn) closeWrite() error {
	if c.tls != nil {
		_ = c.tls.CloseWrite() // if this fails, so does the next call
	}
	return c.socket.CloseWrite()
}

// CloseSoon closes the socket, which makes the goroutine of the connection end. Any goroutine may
// call it. It implements connlimit.Holder.
func (c *Conn) CloseSoon() { _ = c.socket.Close() }

// HasLeft reports whether the client has closed the connection. A client that has only closed its
// sending half counts as gone: it cannot be distinguished, and HTTP gives it no reason to do so.
func (c *Conn) HasLeft() bool { return c.socket.PeerClosed() }

// WhileOpen returns a context that ends within a second after the client has left.
func (c *Conn) WhileOpen(parent context.Context) (context.Context, context.CancelFunc) {
	const firstPause, maxPause = 100 * time.Millisecond, time.Second
	ctx, cancel := context.WithCancel(parent)
	var checkAfter func(time.Duration)
	checkAfter = func(pause time.Duration) {
		time.AfterFunc(pause, func() {
			switch {
			case ctx.Err() != nil:
			case c.HasLeft():
				cancel()
			default:
				checkAfter(min(2*pause, maxPause))
			}
		})
	}
	checkAfter(firstPause)
	return ctx, cancel
}

// Client returns the client's address. It is the zero value on a Unix socket.
func (c *Conn) Client() netip.Addr { return c.peer.Addr() }

// IP returns the client's address without the port, as text.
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

// TLS returns the state of an encrypted connection, or nil.
func (c *Conn) TLS() *tls.ConnectionState {
	if c.tls == nil {
		return nil
	}
	return new(c.tls.ConnectionState())
}

// Scheme returns "https" for an encrypted connection, and "http" for a plain one.
func (c *Conn) Scheme() string {
	if c.tls != nil {
		return "https"
	}
	return "http"
}
