// Package connlimit limits the connections of a port. It also keeps the port accepting after
// temporary errors of accept(2), for example when there are no free descriptors.
//
// If the limit is reached, the connection that has been idle for longest is evicted for a new one.
// A connection is idle while none of its requests is being served, and before it has sent its first
// complete request. The caller decides how a client learns that its connection was refused.
//
// Above three quarters of the limit, a new connection from the address that has the most can only
// replace one of its own: see Shares.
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
	// maxClosing is how many evicted connections may still be open, in addition to the limit. They
	// use descriptors until they are closed.
	maxClosing = 8
	// admitTimeout is how long Admit waits until another connection is closed.
	admitTimeout = time.Second
	// waitInterval limits how often one address can make Admit wait: see mayWait.
	waitInterval = 5 * time.Second
	// acceptPause is how long Accept waits after accept(2) has failed, so that descriptors can be
	// freed.
	acceptPause = 10 * time.Millisecond
	// logInterval is the shortest time between two warnings of a Listener.
	logInterval = time.Minute
)

// Listener is a net.Listener with a limit on its connections. Only one goroutine may call Accept
// and Admit. The other methods are safe for concurrent use.
type Listener struct {
	net.Listener
	// Setting is the name of the setting that raises the limit, if there is one. Warnings mention it.
	Setting string

	log       *zap.Logger
	loggedAt  time.Time // when warn last logged something
	waitStart time.Time // see mayWait
	evicted   atomic.Uint64
	released  chan struct{} // has an element after a connection was released
	closed    chan struct{}
	closeOnce sync.Once

	mu      sync.Mutex
	limit   int
	clients []*Client
	closing int    // number of clients that were evicted, and are still open
	shares  Shares // counts the other clients by address

	// takeOldest evicts these clients next.
	idleOfAll     idleClients // from any address
	idleOfLargest idleClients // from the address that has the most connections
}

// New returns a Listener that admits at most limit connections of ln at the same time. Its Close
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

// Unbounded is a limit that is never reached.
const Unbounded = math.MaxInt

// SetLimit changes the limit. If there are more connections than the new limit, they stay open
// until a new one needs their place.
func (l *Listener) SetLimit(limit int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.limit = limit
}

// Open returns the number of connections that are admitted now.
func (l *Listener) Open() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.clients)
}

// Evicted returns how many idle connections have been closed to make room for new ones.
func (l *Listener) Evicted() uint64 { return l.evicted.Load() }

// Accept implements net.Listener. It returns an error only if the port is closed, or can never
// accept again.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		errno, isErrno := errors.AsType[syscall.Errno](err)
		if !isErrno {
			LimitUnsent(c)
			return c, err
		}
		switch errno {
		case syscall.EBADF, syscall.EINVAL, syscall.ENOTSOCK, syscall.EFAULT:
			return nil, err // there is no listening socket
		case syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM:
			// Each open connection uses these resources, so closing one helps.
			l.warn(tooManyWarning, err)
			l.evict(netip.Addr{}, time.Now())
		default:
			// Linux also reports here that the new connection has a network error, or has ended.
			l.warn("cannot accept connections", err)
		}
		l.wait(acceptPause)
	}
}

const tooManyWarning = "too many connections: closing the longest-idle ones, " +
	"or refusing new ones if none is idle"

// warn logs an event, unless another one was logged in the last minute.
func (l *Listener) warn(event string, err error) {
	if now := time.Now(); now.Sub(l.loggedAt) >= logInterval {
		l.loggedAt = now
		remedy := raiseFileLimit
		if l.Setting != "" {
			remedy += ", raise " + l.Setting + " if it is lower"
		}
		remedy += ", or have clients keep fewer idle connections"
		l.log.Warn(event, zap.Error(err), zap.Int("open", l.Open()), zap.Uint64("closed", l.Evicted()),
			zap.Int("files", Files()), zap.String("remedy", remedy))
	}
}

// Admit counts a new connection from an address until Release. If the limit is reached, it evicts
// an idle connection. It returns false if there is none: the caller must then refuse the new one,
// and close it.
func (l *Listener) Admit(c *Client, h Holder, from netip.Addr) bool {
	c.holder = h
	c.from = network(from)
	deadline := time.Now().Add(admitTimeout)
	hasPlace := false // c takes the place of an evicted connection
	for {
		now := time.Now()
		if l.tryAdmit(c, now, hasPlace) {
			return true
		}
		wait := l.evict(c.from, now)
		if wait == 0 {
			hasPlace = true
			continue
		}
		awaitsClose := wait > minIdle // evict has found too many connections that are closing
		canWait := awaitsClose || (wait > 0 && l.mayWait(c.from, now))
		if !canWait || now.After(deadline) || !l.wait(wait) {
			l.warn(tooManyWarning, nil)
			return false
		}
	}
}

// mayWait reports whether Admit may wait until a connection can be evicted for one from an address.
// Other clients wait in the accept queue in the meantime, so the address that has the most connections
// gets only one period of minIdle in each waitInterval.
func (l *Listener) mayWait(from netip.Addr, now time.Time) bool {
	if !l.shares.hasMost(from) {
		return true
	}
	if now.Sub(l.waitStart) >= waitInterval {
		l.waitStart = now
	}
	return now.Sub(l.waitStart) <= minIdle
}

// tryAdmit admits a connection if it has a place, or if the limit allows another one.
func (l *Listener) tryAdmit(c *Client, now time.Time, hasPlace bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	limit := int64(l.limit)
	if hasPlace {
		limit = math.MaxInt64
	}
	if l.closing > maxClosing || !l.shares.TryAcquire(c.from, 1, limit) {
		return false
	}
	c.idle.Store(stamp(now))
	c.index = len(l.clients)
	l.clients = append(l.clients, c)
	return true
}

// Attribute counts a connection for another address from now on, because a proxy has named its
// client. If this address has its share already, Attribute evicts an idle connection of it. It
// returns false if there is none: the caller must then refuse the connection.
func (l *Listener) Attribute(c *Client, from netip.Addr) bool {
	if !c.SetBusy() { // so that it does not evict itself
		return false
	}
	now := time.Now()
	defer c.SetIdle(now)
	from = network(from)
	l.mu.Lock()
	l.shares.Release(c.from, 1)
	fits := l.shares.TryAcquire(from, 1, int64(l.limit))
	var evicted *Client
	if !fits {
		evicted, _ = l.takeOldest(from, stamp(now))
		if evicted == nil {
			from = c.from // until the caller closes the connection, it counts for the proxy
		}
		l.shares.TryAcquire(from, 1, math.MaxInt64)
	}
	c.from = from
	l.mu.Unlock()
	if evicted != nil {
		l.evicted.Add(1)
		evicted.holder.CloseSoon()
	}
	return fits || evicted != nil
}

// evict closes the connection that has been idle for longest, unless maxClosing are closing
// already. from is the address of the connection that needs its place. wait is 0 if evict has
// closed a connection, and negative if none is idle. Otherwise, it is how long Admit should wait
// for a release before it tries again.
func (l *Listener) evict(from netip.Addr, now time.Time) (wait time.Duration) {
	l.mu.Lock()
	if l.closing > maxClosing {
		l.mu.Unlock()
		return admitTimeout
	}
	c, wait := l.takeOldest(from, stamp(now))
	l.mu.Unlock()
	if c != nil {
		l.evicted.Add(1)
		l.warn(tooManyWarning, nil)
		c.holder.CloseSoon()
	}
	return wait
}

// takeOldest marks the client that has been idle for longest as evicted, and returns it. If the
// address from has the most connections, only these are considered. If none has been idle for
// minIdle, takeOldest returns nil, and wait as evict does. The caller holds the lock.
func (l *Listener) takeOldest(from netip.Addr, now int64) (c *Client, wait time.Duration) {
	idle := &l.idleOfAll
	if l.shares.hasMost(from) {
		idle = &l.idleOfLargest
		if idle.from != from {
			*idle = idleClients{from: from}
		}
	}
	hasScanned := false
	for {
		if len(idle.oldest) == 0 && !hasScanned {
			l.findIdle(idle)
			hasScanned = true
		}
		last := len(idle.oldest) - 1
		if last < 0 {
			return nil, -1
		}
		c = idle.oldest[last].client
		since := idle.oldest[last].since
		idleTime := time.Duration(now - since)
		if idleTime < minIdle && c.idle.Load() == since {
			return nil, minIdle - idleTime
		}
		idle.oldest = slices.Delete(idle.oldest, last, last+1)
		// The swap fails if the client has been busy since the scan, or was released.
		if idle.has(c) && c.idle.CompareAndSwap(since, gone) {
			l.closing++
			l.shares.Release(c.from, 1)
			return c, 0
		}
	}
}

// Release stops counting a connection. It must be called after the descriptor was closed, and may
// be called more than once.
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
	wasEvicted := c.idle.Swap(gone) == gone
	if wasEvicted {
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

// wait blocks until a connection is released, or timeout has passed. It returns false if the port
// was closed.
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
