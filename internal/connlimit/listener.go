// Package connlimit limits the connections of a port. It also keeps the port accepting after temporary errors of
// accept(2), for example when there are no free descriptors.
//
// If the limit is reached, the connection that has been idle for longest is evicted for a new one. A connection is idle
// while none of its requests is being served, and before it has sent its first complete request. The caller decides how a
// client learns that its connection was refused.
//
// Above three quarters of the limit, a new connection from the address that has the most can only replace one of its own: see
// Shares.
package connlimit

import (
	"errors"
	"math"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
)

const (
	// minIdle is how long a connection must be idle before it can be evicted, so that clients have time to send a first
	// request. Meanwhile, new connections wait in the port's accept queue.
	minIdle = 100 * time.Millisecond
	// maxLeaving is how many evicted connections may still be open, in addition to the limit. They use descriptors until
	// they are closed.
	maxLeaving = 8
	// admitTimeout is how long Admit waits until another connection is closed.
	admitTimeout = time.Second
	// waitPause is the time between two periods of minIdle in which Admit may wait for the address that has the most connections.
	// The connections of others wait in the accept queue meanwhile.
	waitPause = 5 * time.Second
	// acceptPause is how long Accept waits after accept(2) has failed, so that descriptors can be freed.
	acceptPause = 10 * time.Millisecond
	// logPause is the shortest time between two warnings of a Listener.
	logPause = time.Minute
)

// Listener is a net.Listener with a limit on its connections. Only one goroutine may call Accept and Admit. The other
// methods are safe for concurrent use.
type Listener struct {
	net.Listener
	log     *zap.Logger
	logged  time.Time // when warn last logged something
	waited  time.Time // when the last period began in which Admit may wait for the address that has the most connections
	evicted atomic.Uint64
	left    chan struct{} // has an element after a connection was released
	closed  chan struct{}
	once    sync.Once

	mu      sync.Mutex
	limit   int
	all     []*Client
	leaving int    // number of evicted connections in all that are still open
	shares  Shares // the other connections in all
	// The clients that takeOldest evicts next: from any address, and from the one that has the most connections.
	anyIdle, ownIdle idleClients
}

// New returns a Listener that admits at most limit connections of ln at the same time. Its Close also closes ln.
func New(ln net.Listener, limit int, log *zap.Logger) *Listener {
	return &Listener{
		Listener: ln, log: log.With(zap.Stringer("port", ln.Addr())), left: make(chan struct{}, 1), closed: make(chan struct{}), limit: limit,
	}
}

// Unbounded is a limit that is never reached.
const Unbounded = math.MaxInt

// SetLimit changes the limit. If there are more connections than the new limit, they stay open until a new one needs
// their place.
func (l *Listener) SetLimit(limit int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.limit = limit
}

// Open returns the number of connections that are admitted now.
func (l *Listener) Open() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.all)
}

// Evicted returns how many idle connections have been closed to make room for new ones.
func (l *Listener) Evicted() uint64 { return l.evicted.Load() }

// Accept implements net.Listener. It returns an error only if the port is closed, or can never accept again.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err == nil || !temporary(err) {
			return c, err
		}
		if outOfResources(err) {
			l.warn(tooMany, err)
			l.evict(netip.Addr{}, time.Now())
		} else {
			l.warn("cannot accept connections", err)
		}
		l.wait(acceptPause)
	}
}

const tooMany = "too many connections: closing those that have been idle for longest, and refusing others if none is idle"

// warn logs an event, unless another one was logged in the last minute.
func (l *Listener) warn(event string, err error) {
	if now := time.Now(); now.Sub(l.logged) >= logPause {
		l.logged = now
		l.log.Warn(event, zap.Error(err), zap.Int("open", l.Open()), zap.Uint64("closed", l.Evicted()), zap.Int("files", Files()),
			zap.String("remedy", raiseFileLimit+", raise max-connections if it is lower, or let clients keep fewer idle connections"))
	}
}

// temporary reports whether accept(2) may succeed later. Only errors that mean that there is no listening socket are
// permanent. Others are a lack of resources, a client that has disconnected, and network errors of the new connection,
// which Linux reports there.
func temporary(err error) bool {
	var errno syscall.Errno
	if !errors.As(err, &errno) {
		return false
	}
	switch errno {
	case syscall.EBADF, syscall.EINVAL, syscall.ENOTSOCK, syscall.EFAULT:
		return false
	}
	return true
}

// outOfResources reports whether accept(2) failed for lack of a resource that each open connection uses.
func outOfResources(err error) bool {
	for _, e := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// Admit counts a new connection from an address until Release. If the limit is reached, it evicts an idle connection. It returns
// false if there is none: the caller must then refuse the new one, and close it.
func (l *Listener) Admit(c *Client, h Holder, from netip.Addr) bool {
	c.holder, c.from = h, network(from)
	hasPlace := false // c takes the place of an evicted connection
	for end := time.Now().Add(admitTimeout); ; {
		now := time.Now()
		if l.enter(c, now, hasPlace) {
			return true
		}
		wait := l.evict(c.from, now)
		switch {
		case wait == 0:
			hasPlace = true
			continue
		case wait > minIdle: // until evicted connections are closed
		case wait < 0 || !l.mayWait(c.from, now):
			wait = -1
		}
		if wait < 0 || now.After(end) || !l.wait(wait) {
			l.warn(tooMany, nil)
			return false
		}
	}
}

// mayWait reports whether Admit may wait until a connection from an address can be admitted.
func (l *Listener) mayWait(from netip.Addr, now time.Time) bool {
	if !l.shares.hasMost(from) {
		return true
	}
	if now.Sub(l.waited) >= waitPause {
		l.waited = now
	}
	return now.Sub(l.waited) <= minIdle
}

// enter admits a connection if it has a place, or if the limit allows another one.
func (l *Listener) enter(c *Client, now time.Time, hasPlace bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	limit := int64(l.limit)
	if hasPlace {
		limit = math.MaxInt64
	}
	if l.leaving > maxLeaving || !l.shares.Take(c.from, 1, limit) {
		return false
	}
	c.idle.Store(stamp(now))
	c.at = len(l.all)
	l.all = append(l.all, c)
	return true
}

// Attribute counts a connection for another address from now on, because a proxy has named its client. If this address has its share
// already, Attribute evicts an idle connection of it. It returns false if there is none: the caller must then refuse the connection.
func (l *Listener) Attribute(c *Client, from netip.Addr) bool {
	if !c.SetBusy() { // so that it does not evict itself
		return false
	}
	now := time.Now()
	defer c.SetIdle(now)
	from = network(from)
	l.mu.Lock()
	l.shares.Give(c.from, 1)
	admitted := l.shares.Take(from, 1, int64(l.limit))
	var evicted *Client
	if !admitted {
		evicted, _ = l.takeOldest(from, stamp(now))
		admitted = evicted != nil && l.shares.Take(from, 1, math.MaxInt64) // it takes the place of the evicted connection
	}
	if admitted {
		c.from = from
	} else {
		l.shares.Take(c.from, 1, math.MaxInt64)
	}
	l.mu.Unlock()
	if evicted != nil {
		l.evicted.Add(1)
		evicted.holder.CloseSoon()
	}
	return admitted
}

// evict closes the connection that has been idle for longest, unless maxLeaving are closing already. from is the address of the
// connection that needs its place. wait is how long Admit should wait for a release before it tries again. It is negative if no
// connection can be evicted.
func (l *Listener) evict(from netip.Addr, now time.Time) (wait time.Duration) {
	l.mu.Lock()
	if l.leaving > maxLeaving {
		l.mu.Unlock()
		return admitTimeout
	}
	c, wait := l.takeOldest(from, stamp(now))
	l.mu.Unlock()
	if c != nil {
		l.evicted.Add(1)
		l.warn(tooMany, nil)
		c.holder.CloseSoon()
	}
	return wait
}

// takeOldest marks the client that has been idle for longest as evicted, and returns it. If the address from has the most
// connections, only these are considered. If none has been idle for minIdle, takeOldest returns nil, and wait as evict does. The
// caller holds the lock.
func (l *Listener) takeOldest(from netip.Addr, now int64) (c *Client, wait time.Duration) {
	idle := &l.anyIdle
	if l.shares.hasMost(from) {
		if idle = &l.ownIdle; idle.from != from {
			*idle = idleClients{from: from}
		}
	}
	for scanned := false; ; {
		n := len(idle.oldest)
		if n == 0 {
			if scanned {
				return nil, -1
			}
			scanned = true
			l.findIdle(idle)
			continue
		}
		last := idle.oldest[n-1]
		if since := time.Duration(now - last.since); since < minIdle && last.idle.Load() == last.since {
			return nil, minIdle - since
		}
		idle.oldest[n-1] = idleClient{}
		idle.oldest = idle.oldest[:n-1]
		if idle.has(last.Client) && last.idle.CompareAndSwap(last.since, gone) { // fails if the client was busy since the scan, or was released
			l.leaving++
			l.shares.Give(last.from, 1)
			return last.Client, 0
		}
	}
}

// Release stops counting a connection. It must be called after the descriptor was closed, and may be called more than once.
func (l *Listener) Release(c *Client) {
	l.mu.Lock()
	if c.at >= len(l.all) || l.all[c.at] != c {
		l.mu.Unlock()
		return
	}
	n := len(l.all) - 1
	l.all[c.at] = l.all[n]
	l.all[c.at].at = c.at
	l.all[n] = nil
	l.all = l.all[:n]
	if c.idle.Swap(gone) == gone {
		l.leaving--
	} else {
		l.shares.Give(c.from, 1)
	}
	l.mu.Unlock()
	select {
	case l.left <- struct{}{}:
	default:
	}
}

// wait blocks until a connection is released, or timeout has passed. It returns false if the port was closed.
func (l *Listener) wait(timeout time.Duration) bool {
	t := time.NewTimer(timeout)
	defer t.Stop()
	select {
	case <-l.left:
	case <-t.C:
	case <-l.closed:
		return false
	}
	return true
}

// Close implements net.Listener.
func (l *Listener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Listener.Close()
}
