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

// Opening a connection takes four round trips, and a failover needs several connections between
// nodes that were not talking to each other before. Each node therefore keeps a pool of spare
// connections to every member. A spare can be used for one RPC at a time or converted to another
// stream kind.
//
// The pool runs only one handshake per member at a time. All callers share it, and it continues
// even if they give up. Otherwise, a CPU-starved node would spend all its time on handshakes that
// never finish.
// Each step may take up to 10 s, unless the member restarts or changes its address. Only 32 pending
// handshakes per address are allowed that long, and any more get 2 s per step.
//
// A caller's timeout never closes a connection. When a request has been waiting for 2 s, the port
// sends an empty request on each spare connection and reuses the connection once it gets a reply.
// This way, connections that a firewall has dropped cost only one timeout in total, and those that
// survive a partition do not need a new handshake.

const (
	// targetSpares is the number of spare connections to keep per member. It covers a new leader's
	// heartbeats and appends, plus two RPCs or ReadIndex requests.
	targetSpares   = 4
	refillInterval = 250 * time.Millisecond
)

// Outbound is an authenticated connection opened by this node. The port tracks it until it is
// closed.
type Outbound struct {
	net.Conn
	Reply HelloReply // the acceptor's handshake reply

	raw      net.Conn // underlying connection, without TLS
	port     *Port
	member   string
	remote   *remote
	kind     byte       // guarded by Port.mu
	readDone chan error // receives the result of the background read started by release
	progress progress
}

// remote holds the state shared by all connections to one member. It is guarded by Port.mu.
type remote struct {
	silentTicks int           // see countSilence
	learning    bool          // see learnIncarnations
	pending     *pendingDial  // nil unless there is a handshake worth waiting for
	changed     chan struct{} // closed and replaced when a spare is added or the member restarts
}

// A pendingDial is an in-flight attempt to open a spare connection.
type pendingDial struct {
	addrs []string
	done  chan struct{} // closed once err is set
	err   error
}

// remoteFor returns the shared state for member, creating it if necessary. The caller must hold
// p.mu.
func (p *Port) remoteFor(member string) *remote {
	r := p.remotes[member]
	if r == nil {
		r = &remote{changed: make(chan struct{})}
		p.remotes[member] = r
	}
	return r
}

// notify wakes any goroutines blocked in awaitSpare. The caller must hold Port.mu.
func (r *remote) notify() {
	close(r.changed)
	r.changed = make(chan struct{})
}

// Close implements net.Conn.
func (c *Outbound) Close() error {
	c.port.mu.Lock()
	delete(c.port.outbound, c)
	c.port.mu.Unlock()
	return c.raw.Close()
}

// release returns an RPC connection to the pool and starts a background read to detect the peer
// closing it.
func (c *Outbound) release() {
	p := c.port
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil || len(p.spares(c.member)) >= 2*targetSpares {
		delete(p.outbound, c)
		c.raw.Close()
		return
	}

	p.outbound[c] = true
	c.remote.notify()
	p.wg.Go(func() {
		_, err := c.Conn.Read(make([]byte, 1))
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			c.Close()
		}
		c.readDone <- err
	})
}

// spares returns the spare connections to member. The caller must hold p.mu.
func (p *Port) spares(member string) (out []*Outbound) {
	for c, spare := range p.outbound {
		if spare && c.member == member {
			out = append(out, c)
		}
	}
	return out
}

// takeSpare removes a connection to member's current incarnation from the pool and returns it, or
// returns nil if there is none.
func (p *Port) takeSpare(member string) *Outbound {
	for {
		p.mu.Lock()
		spares := p.spares(member)
		if len(spares) == 0 {
			p.mu.Unlock()
			return nil
		}
		// Prefer the oldest connection, since only responses on old connections count as a sign of
		// life; see countSilence.
		c := slices.MaxFunc(spares, func(a, b *Outbound) int { return a.progress.ageTicks - b.progress.ageTicks })
		p.outbound[c] = false
		p.mu.Unlock()

		// Interrupt the background read by setting a deadline in the past. This only fails if c is
		// closed, in which case the read returns anyway.
		_ = c.SetReadDeadline(time.Unix(1, 0))
		alive := errors.Is(<-c.readDone, os.ErrDeadlineExceeded)
		sameProcess := c.Reply.Incarnation == p.LastLocation(member).Incarnation
		if alive && sameProcess && c.SetReadDeadline(time.Time{}) == nil {
			return c
		}
		c.Close()
	}
}

// awaitSpare takes a spare connection to member, waiting for one if necessary. It gives up if ctx
// is done or a handshake fails.
func (p *Port) awaitSpare(ctx context.Context, member string) (*Outbound, error) {
	for {
		p.mu.Lock()
		changed := p.remoteFor(member).changed
		p.mu.Unlock()

		if c := p.takeSpare(member); c != nil {
			return c, nil
		}
		if err := p.openSpare(member).await(ctx, changed); err != nil {
			return nil, err
		}
	}
}

// await waits for the dial to finish and returns its error. It returns nil early if changed is
// closed.
func (d *pendingDial) await(ctx context.Context, changed <-chan struct{}) error {
	select {
	case <-changed:
		return nil
	case <-d.done:
		return d.err
	case <-ctx.Done():
		return &net.OpError{Op: "dial", Net: "tcp", Err: context.Cause(ctx)}
	}
}

// openSpare starts opening a spare connection to member. If a dial is already in progress and
// covers all of the member's addresses, it returns that dial instead.
func (p *Port) openSpare(member string) *pendingDial {
	addrs := p.Node.AddressesOf(member)
	p.mu.Lock()
	defer p.mu.Unlock()

	r := p.remoteFor(member)
	isNewAddress := func(addr string) bool { return !slices.Contains(r.pending.addrs, addr) }
	if r.pending != nil && !slices.ContainsFunc(addrs, isNewAddress) {
		return r.pending
	}

	d := &pendingDial{addrs: addrs, done: make(chan struct{})}
	if p.ctx.Err() != nil {
		d.err = net.ErrClosed
		close(d.done)
		return d
	}

	r.pending = d
	p.wg.Go(func() {
		defer close(d.done)
		var c *Outbound
		c, d.err = p.ConnectAt(p.ctx, streamRPC, member, addrs)
		if d.err == nil {
			c.release()
		}

		p.mu.Lock()
		defer p.mu.Unlock()
		if r.pending == d {
			r.pending = nil
		}
	})
	return d
}

// recordLocation records where member was reached. If the member has restarted, we close our
// connections to the old process and stop waiting for any handshake that started earlier.
func (p *Port) recordLocation(member string, loc Location) {
	stored, _ := p.locations.Swap(member, loc)
	if prev, ok := stored.(Location); !ok || prev.Incarnation == loc.Incarnation {
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.outbound {
		if c.member == member && c.Reply.Incarnation != loc.Incarnation {
			c.raw.Close()
		}
	}

	r := p.remoteFor(member)
	r.pending = nil
	r.notify()
}

// probeSpares sends an empty request on every spare connection to member, returning each one to the
// pool when it gets a response. Otherwise, if a firewall had dropped the connections, callers would
// have to time out on each of them in turn.
func (p *Port) probeSpares(member string) {
	var spares []*Outbound
	for c := p.takeSpare(member); c != nil; c = p.takeSpare(member) {
		spares = append(spares, c)
	}
	for _, c := range spares {
		p.wg.Go(func() { _, _ = c.call(envelope{}) })
	}
}

// KeepConnected maintains spare connections to all members until ctx is done. upToDate must report
// whether this node has caught up with a leader, in which case the list returned by members is
// current.
func (p *Port) KeepConnected(ctx context.Context, members func() []string, upToDate func() bool) {
	logAllSeen := sync.OnceFunc(func() {
		p.Log.Info("all members have seen this incarnation", zap.Uint64("incarnation", p.self.Number))
	})

	pruned := false
	for {
		canPrune := !pruned && upToDate()
		if p.Refill(ctx, members(), p.Timeout) {
			logAllSeen()
			if canPrune {
				pruned = true
				p.logSaveError(p.Incarnations.prune())
			}
		}
		if !clock.Sleep(ctx, refillInterval) {
			return
		}
	}
}

// Refill tops up the spare connections to members and reports whether it succeeded within timeout.
// The handshakes also announce our incarnation to each member.
func (p *Port) Refill(ctx context.Context, members []string, timeout time.Duration) (ok bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	refill := func(member string) (none struct{}, err error) {
		p.mu.Lock()
		open := len(p.spares(member))
		p.mu.Unlock()

		missing := targetSpares - open
		if open == 0 {
			missing = 1 // so that startup only waits for one handshake per member
		}
		for ; missing > 0 && err == nil; missing-- {
			err = p.openSpare(member).await(ctx, nil)
		}
		return none, err
	}

	ok = true
	callAll(members, refill, func(_ string, _ struct{}, err error) {
		if err != nil { // the member is down or rejected us; clientHandshake deals with rejections
			ok = false
		}
	})
	return ok
}
