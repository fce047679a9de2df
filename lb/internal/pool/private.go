package pool

import (
	"crypto/tls"
	"time"
)

// A private connection may hold the remains of a request, so it is reused only by the client connection
// that sent that request. It may occupy one of the backend's workers, so it stays idle only while it is safe
// for that client's next write, and not at all if another request needs its slot.

// privateSweepInterval is how often idle private connections are checked for expiry.
const privateSweepInterval = 250 * time.Millisecond

// maxPrivateFactor limits how long a private connection stays idle, as a multiple of Limits.SafeIdleTime.
// A backend with few workers may announce a long timeout, and each client would then hold one.
const maxPrivateFactor = 4

// An Owner identifies a client connection. It must be comparable.
type Owner any

// ClosePrivate closes owner's idle connection, if it has one.
func (p *Pool) ClosePrivate(owner Owner) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closePrivate(owner)
}

// closePrivate is like ClosePrivate, but p.mu must be held.
func (p *Pool) closePrivate(owner Owner) {
	if conn := p.private[owner]; conn != nil {
		delete(p.private, owner)
		p.closeConn(conn)
	}
}

// keepPrivate keeps conn for its owner's next request. p.mu must be held.
func (p *Pool) keepPrivate(conn *Conn) {
	p.closePrivate(conn.Owner) // a client connection has one request at a time
	conn.idleSince = time.Now()
	p.private[conn.Owner] = conn
	p.scheduleExpiry()
	p.startDials() // a waiter may need the slot
}

// scheduleExpiry makes sure that expirePrivate runs while there are idle private connections. p.mu must be
// held.
func (p *Pool) scheduleExpiry() {
	if p.privateTimer == nil && len(p.private) > 0 {
		p.privateTimer = time.AfterFunc(privateSweepInterval, p.expirePrivate)
	}
}

// expirePrivate closes the private connections that have been idle for too long.
func (p *Pool) expirePrivate() {
	p.mu.Lock()
	defer p.mu.Unlock()

	limit := min(p.limits.IdleTimeout, maxPrivateFactor*p.safeIdleTime)
	for owner, conn := range p.private {
		if p.mayCloseSoon(conn, true) || time.Since(conn.idleSince) > limit {
			p.checkAlive(conn) // in case the backend has closed it first
			p.closePrivate(owner)
		}
	}
	p.privateTimer = nil
	p.scheduleExpiry()
}

// closePrivate closes a private connection. Clients without keep-alive use one for each request, so if they
// lingered in TIME_WAIT, we would run out of ports at about 470 requests a second.
func (c *Conn) closePrivate() {
	var goodbye func() error
	if stream, ok := c.stream.(*tls.Conn); ok && !c.idleSince.IsZero() { // see closeConn
		goodbye = stream.CloseWrite
	}
	c.CloseAndFreePort(goodbye)
}

// takePrivate returns owner's idle connection, or nil if it has none. p.mu must be held.
func (p *Pool) takePrivate(owner Owner) *Conn {
	conn := p.private[owner]
	if conn != nil {
		delete(p.private, owner)
		conn.idleSince = time.Time{}
	}
	return conn
}

// makeRoom reports whether another connection may be opened, after closing a private one if necessary. The
// choice is random: if clients take turns, the one that has been idle longest is the next to return. p.mu
// must be held.
func (p *Pool) makeRoom() bool {
	for owner := range p.private {
		if p.numOpen() < p.limits.Open {
			break
		}
		p.closePrivate(owner)
	}
	return p.numOpen() < p.limits.Open
}
