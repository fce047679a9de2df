// Package connlimit limits the number of connections to a listener. It also retries temporary
// accept(2) errors, such as running out of file descriptors, because HTTP libraries would stop
// serving the port.
//
// At the limit, a new connection evicts the longest-idle one. A connection is idle whenever none of
// its requests is being served, including before its first request is complete, so a client cannot
// hold on to it by trickling bytes. If all connections are busy, the new one is refused, and it is up
// to the caller to tell the client. The total overhead is two compare-and-swap operations per request.
//
// Above three quarters of the limit, the address with the most connections can only evict its own;
// see Shares. MaxClientConns keeps the limit below the process's open file limit, and LimitUnsent
// bounds each connection's share of the kernel's TCP memory.
package connlimit

import (
	"errors"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
)

const (
	// minIdle is how long a connection must be idle before it can be evicted, so that clients have
	// time to send a first request. In the meantime, new connections wait in the port's accept queue.
	minIdle = 100 * time.Millisecond
	// maxClosing limits how many evicted connections may still be open. They don't count towards
	// the limit, but hold descriptors until they close.
	maxClosing = 8
	// admitTimeout is how long Admit waits for another connection to close.
	admitTimeout = time.Second
	// waitInterval limits how often one address can make Admit wait; see canWait.
	waitInterval = 5 * time.Second
	// acceptBackoff is the delay after accept(2) fails, which allows time for descriptors to be
	// freed.
	acceptBackoff = 10 * time.Millisecond
	// logInterval is the minimum interval between warnings.
	logInterval = time.Minute
)

// Listener is a net.Listener with a connection limit. Accept and Admit must be called from a single
// goroutine. The other methods are safe for concurrent use.
type Listener struct {
	net.Listener
	// Setting is the name of the setting that controls the limit, if any. It is used in warnings.
	Setting string

	log       *zap.Logger
	loggedAt  time.Time // time of the last warning
	waitStart time.Time // see canWait
	evicted   atomic.Uint64
	released  chan struct{} // signalled when a connection is released
	closed    chan struct{}
	closeOnce sync.Once

	mu      sync.Mutex
	limit   int
	clients []*Client
	closing int    // number of evicted clients that have not closed yet
	shares  Shares // connections per address, excluding evicted ones

	// Eviction candidates, consumed by takeOldest.
	idleAll      idleClients // from any address
	idleHeaviest idleClients // from the address with the most connections
}

// New wraps ln in a Listener that admits up to limit concurrent connections. Closing the Listener
// also closes ln.
func New(ln net.Listener, limit int, log *zap.Logger) *Listener {
	return &Listener{
		Listener: ln,
		log:      log.With(zap.Stringer("port", ln.Addr())),
		released: make(chan struct{}, 1),
		closed:   make(chan struct{}),
		limit:    limit,
	}
}

// Unbounded disables the connection limit.
const Unbounded = math.MaxInt

// SetLimit changes the limit. Any excess connections stay open until new ones evict them.
func (l *Listener) SetLimit(limit int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.limit = limit
}

// Open returns the number of currently admitted connections.
func (l *Listener) Open() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.clients)
}

// Evicted returns how many idle connections have been closed to make room for new ones.
func (l *Listener) Evicted() uint64 { return l.evicted.Load() }

// Accept implements net.Listener. It retries temporary errors, so it only fails if the listener is
// closed or permanently broken, or its deadline expires.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		errno, ok := errors.AsType[syscall.Errno](err)
		if !ok {
			LimitUnsent(c)
			return c, err
		}

		switch errno {
		case syscall.EBADF, syscall.EINVAL, syscall.ENOTSOCK, syscall.EFAULT:
			return nil, err // the listening socket is unusable
		case syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM:
			// Evicting a connection frees some of these resources.
			l.warn(tooManyWarning, err)
			l.evict(netip.Addr{}, time.Now())
		default:
			// Linux also returns errors that only affect the new connection, such as a network
			// error or an abort.
			l.warn("cannot accept connections", err)
		}
		l.wait(acceptBackoff)
	}
}

const tooManyWarning = "too many connections: closing the longest-idle ones, " +
	"or refusing new ones if none is idle"

// warn logs a warning, at most once per logInterval.
func (l *Listener) warn(event string, err error) {
	if now := time.Now(); now.Sub(l.loggedAt) >= logInterval {
		l.loggedAt = now
		hint := FileLimitHint
		if l.Setting != "" {
			hint += ", raise " + l.Setting + " if it is lower"
		}
		hint += ", or have clients keep fewer idle connections"
		l.log.Warn(event, zap.Error(err), zap.Int("open", l.Open()), zap.Uint64("closed", l.Evicted()),
			zap.Int("files", FileLimit()), zap.String("remedy", hint))
	}
}

// Admit starts tracking a new connection until Release is called. At the limit, it evicts an idle
// connection to make room. If there is none, it returns false and the caller must refuse and close
// the new connection.
func (l *Listener) Admit(c *Client, owner Owner, from netip.Addr) bool {
	c.owner = owner
	c.from = clientKey(from)

	deadline := time.Now().Add(admitTimeout)
	replacing := false // whether we have evicted a connection to make room for c
	for {
		now := time.Now()
		if l.tryAdmit(c, now, replacing) {
			return true
		}

		result, retryAfter := l.evict(c.from, now)
		if result == evictedOne {
			replacing = true
			continue
		}

		shouldWait := result == tooManyClosing || (result == idleTooBriefly && l.canWait(c.from, now))
		if !shouldWait || now.After(deadline) || !l.wait(retryAfter) {
			l.warn(tooManyWarning, nil)
			return false
		}
	}
}

// canWait reports whether Admit may hold a new connection from the given address until another one
// can be evicted. Waiting blocks the accept queue for everyone, so the address with the most
// connections can only wait for minIdle once per waitInterval.
func (l *Listener) canWait(from netip.Addr, now time.Time) bool {
	if !l.shares.isHeaviest(from) {
		return true
	}
	if now.Sub(l.waitStart) >= waitInterval {
		l.waitStart = now
	}
	return now.Sub(l.waitStart) <= minIdle
}

// tryAdmit admits c if it is within the limit or is replacing an evicted connection.
func (l *Listener) tryAdmit(c *Client, now time.Time, replacing bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	limit := int64(l.limit)
	if replacing {
		limit = math.MaxInt64
	}
	if l.closing > maxClosing || !l.shares.TryAcquire(c.from, 1, limit) {
		return false
	}

	c.idleSince.Store(timestamp(now))
	c.index = len(l.clients)
	l.clients = append(l.clients, c)
	return true
}

// Reassign charges a connection to a different address after a proxy has identified the real
// client. If that address has used up its share, one of its idle connections is evicted. If it has
// none, Reassign returns false and the caller must refuse the connection.
func (l *Listener) Reassign(c *Client, from netip.Addr) bool {
	if !c.SetBusy() { // prevent c from evicting itself
		return false
	}
	now := time.Now()
	defer c.SetIdle(now)

	from = clientKey(from)
	l.mu.Lock()
	l.shares.Release(c.from, 1)
	fits := l.shares.TryAcquire(from, 1, int64(l.limit))
	var evicted *Client
	if !fits {
		evicted, _, _ = l.takeOldest(from, timestamp(now))
		if evicted == nil {
			from = c.from // keep charging the proxy until the caller closes the connection
		}
		l.shares.TryAcquire(from, 1, math.MaxInt64)
	}
	c.from = from
	l.mu.Unlock()

	if evicted != nil {
		l.evicted.Add(1)
		evicted.owner.CloseSoon()
	}
	return fits || evicted != nil
}

// An evictResult says whether a connection was evicted, or why not.
type evictResult int

const (
	evictedOne     evictResult = iota
	noneIdle                   // every candidate is serving a request
	idleTooBriefly             // no candidate has been idle for minIdle yet
	tooManyClosing             // more than maxClosing evicted connections are still open
)

// evict closes the longest-idle connection to make room for one from the given address. For
// idleTooBriefly and tooManyClosing, retryAfter is how long to wait for a release before retrying.
func (l *Listener) evict(from netip.Addr, now time.Time) (result evictResult, retryAfter time.Duration) {
	l.mu.Lock()
	if l.closing > maxClosing {
		l.mu.Unlock()
		return tooManyClosing, admitTimeout
	}
	c, result, retryAfter := l.takeOldest(from, timestamp(now))
	l.mu.Unlock()

	if result == evictedOne {
		l.evicted.Add(1)
		l.warn(tooManyWarning, nil)
		c.owner.CloseSoon()
	}
	return result, retryAfter
}

// takeOldest marks the longest-idle client as evicted and returns it, or nil if there is none to
// evict. If the given address has the most connections, only its own are considered. The other
// results are as for evict. l.mu must be held.
func (l *Listener) takeOldest(from netip.Addr, now int64) (c *Client, result evictResult, retryAfter time.Duration) {
	idle := &l.idleAll
	if l.shares.isHeaviest(from) {
		idle = &l.idleHeaviest
		if idle.from != from {
			*idle = idleClients{from: from}
		}
	}

	scanned := false
	for {
		if len(idle.oldest) == 0 && !scanned {
			l.findIdle(idle)
			scanned = true
		}
		last := len(idle.oldest) - 1
		if last < 0 {
			return nil, noneIdle, 0
		}

		c = idle.oldest[last].client
		since := idle.oldest[last].since
		idleTime := time.Duration(now - since)
		if idleTime < minIdle && c.idleSince.Load() == since {
			return nil, idleTooBriefly, minIdle - idleTime
		}

		idle.oldest = slices.Delete(idle.oldest, last, last+1)
		// The swap fails if the client has been used or released since the scan.
		if idle.matches(c) && c.idleSince.CompareAndSwap(since, gone) {
			l.closing++
			l.shares.Release(c.from, 1)
			return c, evictedOne, 0
		}
	}
}

// Release stops tracking a connection. It must be called after the descriptor is closed, and is
// idempotent.
func (l *Listener) Release(c *Client) {
	l.mu.Lock()
	if c.index >= len(l.clients) || l.clients[c.index] != c {
		l.mu.Unlock()
		return
	}

	last := len(l.clients) - 1
	l.clients[c.index] = l.clients[last]
	l.clients[c.index].index = c.index
	l.clients[last] = nil
	l.clients = l.clients[:last]

	evicted := c.idleSince.Swap(gone) == gone
	if evicted {
		l.closing--
	} else {
		l.shares.Release(c.from, 1)
	}
	l.mu.Unlock()

	select {
	case l.released <- struct{}{}:
	default:
	}
}

// wait blocks until a connection is released or the timeout expires. It returns false if the
// listener is closed.
func (l *Listener) wait(timeout time.Duration) bool {
	select {
	case <-l.released:
	case <-time.After(timeout):
	case <-l.closed:
		return false
	}
	return true
}

// Close implements net.Listener.
func (l *Listener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return l.Listener.Close()
}
