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

const (
	// wantedSpares is enough for a new leader's heartbeats and appends, and for two RPCs or
	// probes.
	wantedSpares = 4
	refillPause  = 250 * time.Millisecond
)

// Outbound is a connection that this node has opened, after the handshake. The port knows of it
// until it is closed.
type Outbound struct {
	net.Conn
	Reply HelloReply // the last frame of the handshake

	raw    net.Conn // without TLS
	port   *Port
	member string
	woken  chan error // receives why the goroutine of a spare connection has stopped reading
}

// Read implements net.Conn. After a timeout, it closes the spare connections to the same member: if
// the member's host is gone, each of them would cost another timeout.
func (c *Outbound) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		for spare := c.port.takeSpare(c.member); spare != nil; spare = c.port.takeSpare(c.member) {
			spare.Close()
		}
	}
	return n, err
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
		c := spares[0]
		p.dialled[c] = false
		p.mu.Unlock()

		// A deadline in the past wakes the goroutine that release has started. Setting it fails
		// only if c is closed, which also ends the read.
		_ = c.SetReadDeadline(time.Unix(1, 0))
		isOpen := errors.Is(<-c.woken, os.ErrDeadlineExceeded)
		isSameProcess := c.Reply.Run == p.LastLocation(member).Run
		if isOpen && isSameProcess && c.SetReadDeadline(time.Time{}) == nil {
			return c
		}
		c.Close()
	}
}

// KeepConnected keeps spare connections to all members open, until ctx ends.
func (p *Port) KeepConnected(ctx context.Context, members func() []string) {
	announce := sync.OnceFunc(func() {
		p.Log.Info("all members know of this start", zap.Uint64("start", p.self.Start))
	})
	for {
		if p.Refill(ctx, members(), p.Timeout) {
			announce()
		}
		if !clock.Sleep(ctx, refillPause) {
			return
		}
	}
}

// Refill opens the spare connections that are missing, for at most timeout, and reports whether it
// succeeded. The handshake also tells each member of this start.
func (p *Port) Refill(ctx context.Context, members []string, timeout time.Duration) (isComplete bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var missing []string
	p.mu.Lock()
	for _, m := range members {
		n := 1 // one attempt is enough for a member that may be down
		if open := len(p.spares(m)); open > 0 {
			n = max(0, wantedSpares-open)
		}
		missing = append(missing, slices.Repeat([]string{m}, n)...)
	}
	p.mu.Unlock()
	connect := func(member string) (*Outbound, error) {
		return p.ConnectAt(ctx, streamRPC, member, p.Node.AddressesOf(member))
	}
	isComplete = true
	callAll(missing, connect, func(_ string, c *Outbound, err error) {
		if err != nil { // the member is down, or has refused this node, which greet has handled
			isComplete = false
			return
		}
		c.release()
	})
	return isComplete
}
