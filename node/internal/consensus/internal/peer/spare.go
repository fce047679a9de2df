package peer

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"go.uber.org/zap"
)

// A new connection costs four round trips, and a failover needs several connections between nodes
// that had nothing to tell each other before. So each node keeps spare connections to every member.
// A spare connection carries one RPC after the other, or becomes a stream of another kind.
//
// Only one handshake at a time opens a spare connection to a member. All callers share it, and it
// continues when they give up. Otherwise, nodes that lack CPU time would spend all of it on handshakes
// that are never completed.

const (
	// wantedSpares is enough for a new leader's heartbeats and appends, and for two RPCs or
	// ReadIndex requests.
	wantedSpares = 4
	refillPause  = 250 * time.Millisecond
)

// Outbound is a connection that this node has opened, after the handshake. The port knows of it
// until it is closed.
type Outbound struct {
	net.Conn
	Reply HelloReply // the last frame of the handshake

	raw      net.Conn // without TLS
	port     *Port
	member   string
	remote   *remote
	kind     byte       // Port.mu guards it
	woken    chan error // receives why the goroutine of a spare connection has stopped reading
	progress progress
}

// remote is what the connections to one member share. Port.mu guards it.
type remote struct {
	silentTicks int           // see countSilence
	isLearning  bool          // see learnIncarnations
	opening     *opening      // nil if no handshake is worth waiting for
	changed     chan struct{} // closed and replaced at each new spare connection, and each new process
}

// opening is a handshake that opens a spare connection.
type opening struct {
	addrs []string
	done  chan struct{} // closed when err is set
	err   error
}

// remoteOf returns the state of the connections to a member. The caller holds p.mu.
func (p *Port) remoteOf(member string) *remote {
	r := p.remotes[member]
	if r == nil {
		r = &remote{changed: make(chan struct{})}
		p.remotes[member] = r
	}
	return r
}

// notify wakes the callers of awaitSpare. The caller holds Port.mu.
func (r *remote) notify() {
	close(r.changed)
	r.changed = make(chan struct{})
}

// Close implements net.Conn.
func (c *Outbound) Close() error {
	c.port.mu.Lock()
	delete(c.port.dialled, c)
	c.port.mu.Unlock()
	return c.raw.Close()
}

// release makes a connection for RPCs a spare one. A goroutine closes it if the peer does.
func (c *Outbound) release() {
	p := c.port
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil || len(p.spares(c.member)) >= 2*wantedSpares {
		delete(p.dialled, c)
		c.raw.Close()
		return
	}
	p.dialled[c] = true
	c.remote.notify()
	p.wg.Go(func() {
		_, err := c.Conn.Read(make([]byte, 1))
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			c.Close()
		}
		c.woken <- err
	})
}

// spares returns the spare connections to a member. The caller holds p.mu.
func (p *Port) spares(member string) (out []*Outbound) {
	for c, isSpare := range p.dialled {
		if isSpare && c.member == member {
			out = append(out, c)
		}
	}
	return out
}

// takeSpare returns a spare connection to the present process of a member, or nil if there is none.
func (p *Port) takeSpare(member string) *Outbound {
	for {
		p.mu.Lock()
		spares := p.spares(member)
		if len(spares) == 0 {
			p.mu.Unlock()
			return nil
		}
		// Only a response on an old connection shows that the member is not silent: see countSilence.
		c := slices.MaxFunc(spares, func(a, b *Outbound) int { return a.progress.ageTicks - b.progress.ageTicks })
		p.dialled[c] = false
		p.mu.Unlock()

		// A deadline in the past wakes the goroutine that release has started. Setting it fails
		// only if c is closed, which also ends the read.
		_ = c.SetReadDeadline(time.Unix(1, 0))
		isOpen := errors.Is(<-c.woken, os.ErrDeadlineExceeded)
		isSameProcess := c.Reply.Incarnation == p.LastLocation(member).Incarnation
		if isOpen && isSameProcess && c.SetReadDeadline(time.Time{}) == nil {
			return c
		}
		c.Close()
	}
}

// awaitSpare returns a spare connection to a member. If there is none, it waits for the next one,
// until ctx is done or a handshake fails.
func (p *Port) awaitSpare(ctx context.Context, member string) (*Outbound, error) {
	for {
		p.mu.Lock()
		changed := p.remoteOf(member).changed
		p.mu.Unlock()
		if c := p.takeSpare(member); c != nil {
			return c, nil
		}
		if err := p.openSpare(member).await(ctx, changed); err != nil {
			return nil, err
		}
	}
}

// await returns the result of the handshake, or nil as soon as changed is closed.
func (o *opening) await(ctx context.Context, changed <-chan struct{}) error {
	select {
	case <-changed:
		return nil
	case <-o.done:
		return o.err
	case <-ctx.Done():
		return &net.OpError{Op: "dial", Net: "tcp", Err: context.Cause(ctx)}
	}
}

// openSpare returns the handshake that opens a spare connection to a member. It begins one if there
// is none, or if the member has an address that the present one does not try.
func (p *Port) openSpare(member string) *opening {
	addrs := p.Node.AddressesOf(member)
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.remoteOf(member)
	isNewAddress := func(addr string) bool { return !slices.Contains(r.opening.addrs, addr) }
	if r.opening != nil && !slices.ContainsFunc(addrs, isNewAddress) {
		return r.opening
	}
	o := &opening{addrs: addrs, done: make(chan struct{})}
	if p.ctx.Err() != nil {
		o.err = net.ErrClosed
		close(o.done)
		return o
	}
	r.opening = o
	p.wg.Go(func() {
		defer close(o.done)
		var c *Outbound
		c, o.err = p.ConnectAt(p.ctx, streamRPC, member, addrs)
		if o.err == nil {
			c.release()
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		if r.opening == o {
			r.opening = nil
		}
	})
	return o
}

// noteLocation records where a member has responded. If it has a new process, this node stops
// waiting for the old one: it closes the connections to it, and does not wait for a handshake that
// began before.
func (p *Port) noteLocation(member string, now Location) {
	stored, _ := p.locations.Swap(member, now)
	if before, isKnown := stored.(Location); !isKnown || before.Incarnation == now.Incarnation {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.dialled {
		if c.member == member && c.Reply.Incarnation != now.Incarnation {
			c.raw.Close()
		}
	}
	r := p.remoteOf(member)
	r.opening = nil
	r.notify()
}

// testSpares sends an empty request over each spare connection to a member. Each is a spare one
// again once the member has responded. If a firewall has forgotten the connections, each of them
// would otherwise cost a caller a timeout.
func (p *Port) testSpares(member string) {
	var spares []*Outbound
	for c := p.takeSpare(member); c != nil; c = p.takeSpare(member) {
		spares = append(spares, c)
	}
	for _, c := range spares {
		p.wg.Go(func() { _, _ = c.call(frame{}) })
	}
}

// KeepConnected keeps spare connections to all members open, until ctx is done. isUpToDate reports whether
// this node has caught up with a leader, so that members returns the present members.
func (p *Port) KeepConnected(ctx context.Context, members func() []string, isUpToDate func() bool) {
	announce := sync.OnceFunc(func() {
		p.Log.Info("all members have seen this incarnation", zap.Uint64("incarnation", p.self.Number))
	})
	hasForgotten := false
	for {
		mayForget := !hasForgotten && isUpToDate()
		if p.Refill(ctx, members(), p.Timeout) {
			announce()
			if mayForget {
				hasForgotten = true
				p.warnIfUnsaved(p.Incarnations.forgetEarlier())
			}
		}
		if !clock.Sleep(ctx, refillPause) {
			return
		}
	}
}

// Refill opens the spare connections that are missing, and reports whether it succeeded. It waits
// for at most timeout. The handshake also tells each member of this incarnation.
func (p *Port) Refill(ctx context.Context, members []string, timeout time.Duration) (isComplete bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	refill := func(member string) (none struct{}, err error) {
		p.mu.Lock()
		open := len(p.spares(member))
		p.mu.Unlock()
		missing := wantedSpares - open
		if open == 0 {
			missing = 1 // so a node that starts waits for only one handshake with each member
		}
		for ; missing > 0 && err == nil; missing-- {
			err = p.openSpare(member).await(ctx, nil)
		}
		return none, err
	}
	isComplete = true
	callAll(members, refill, func(_ string, _ struct{}, err error) {
		if err != nil { // the member is down, or has refused this node, which greet has handled
			isComplete = false
		}
	})
	return isComplete
}
