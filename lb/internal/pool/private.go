package pool

import "time"

// A private connection may hold the remains of a request, so it is reused only by the client connection
// that sent that request. While it is idle, it is closed if another request needs its slot.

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
	p.startDials() // a waiter may need the slot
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
