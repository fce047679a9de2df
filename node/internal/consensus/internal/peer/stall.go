package peer

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"
)

// Work that makes progress is not abandoned, because a second attempt would be no faster. So no
// request to a member has a fixed deadline. A connection on which this node waits is closed only if
// it has stalled:
//
//   - The member has left this node waiting for Config.Timeout, and has been silent on all its
//     connections for that time. Its process hangs, or the network is down.
//   - Nothing has moved on it for StallTimeout, although the member responds elsewhere. Until then,
//     the member's disk or processor may just be slow.
//
// Time is counted in ticks of this process, so a pause of this process stalls no connection.

const (
	// stallTimeouts is the longer limit, as a multiple of Config.Timeout. A vote may wait for three
	// fsyncs of two seconds, and a round trip.
	stallTimeouts = 5
	// ticksPerTimeout is how often the connections are checked in each Config.Timeout.
	ticksPerTimeout = 8
	// pieceBytes is the part of a long message that counts as progress when the kernel accepts it.
	// A short message does not count, because the kernel accepts it even if the network is down.
	pieceBytes = 32 << 10
	// maxBufferedPieces is how many pieces may still be on their way when a write has ended. The
	// response may take a further second for each.
	maxBufferedPieces = 32
)

// StallTimeout returns how long a member that runs may take for one step: a part of a handshake, a
// response, or a piece of a long message.
func (p *Port) StallTimeout() time.Duration { return stallTimeouts * p.Timeout }

// progress is what the check for stalls knows about a connection.
type progress struct {
	waits     atomic.Int32 // see Outbound.BeginWait
	hasMoved  atomic.Bool  // since the last tick
	hasRead   atomic.Bool  // since the last tick
	buffered  atomic.Int32 // pieces that were written since the last read
	isStalled atomic.Bool  // a tick has found that the connection must be closed

	idleTicks, ageTicks int // Port.mu guards them
}

// BeginWait notes that the caller waits for the member, until it calls EndWait. The port closes the
// connection if it stalls in that time. Several waits may overlap.
func (c *Outbound) BeginWait() { c.progress.waits.Add(1) }

// EndWait ends a wait.
func (c *Outbound) EndWait() { c.progress.waits.Add(-1) }

// Read implements net.Conn.
func (c *Outbound) Read(b []byte) (int, error) {
	wasStalled := c.progress.isStalled.Load()
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.progress.hasMoved.Store(true)
		c.progress.buffered.Store(0)
		c.progress.hasRead.Store(true)
	}
	return n, c.explain(err, wasStalled)
}

// Write implements net.Conn.
func (c *Outbound) Write(b []byte) (sent int, err error) {
	wasStalled := c.progress.isStalled.Load()
	if len(b) <= pieceBytes {
		n, err := c.Conn.Write(b)
		return n, c.explain(err, wasStalled)
	}
	for piece := range slices.Chunk(b, pieceBytes) {
		n, err := c.Conn.Write(piece)
		sent += n
		if err != nil {
			return sent, c.explain(err, wasStalled)
		}
		c.progress.hasMoved.Store(true)
		c.progress.buffered.Add(1)
	}
	return sent, nil
}

var errStalled = errors.New("connection stalled: the member is not responding")

// explain returns errStalled if the connection has stalled during the read or write that failed with err.
//
// The response may arrive between the tick and the closing, and raft then puts the connection into its
// pool. Its next user has not waited for the member. It gets net.ErrClosed, and may try another connection.
func (c *Outbound) explain(err error, wasStalled bool) error {
	if err != nil && !wasStalled && c.progress.isStalled.Load() {
		return errStalled
	}
	return err
}

// closeStalled closes the connections that stall, until the port closes.
func (p *Port) closeStalled() {
	ticker := time.NewTicker(p.Timeout / ticksPerTimeout)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-p.ctx.Done():
			return
		}
		doubted, stalled := p.tick()
		for member := range doubted { // first, so that no user of a stalled connection takes a broken spare one
			p.testSpares(member)
		}
		for _, c := range stalled {
			c.raw.Close() // its user gets an error, and closes c
		}
	}
}

// tick counts one tick for all connections. It returns the members whose spare connections may be
// broken, and the connections that have stalled.
func (p *Port) tick() (doubted map[string]bool, stalled []*Outbound) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.countSilence()
	doubted = make(map[string]bool)
	silent := make(map[string]bool) // members that have left this node waiting for Config.Timeout
	for c := range p.dialled {
		state := &c.progress
		state.idleTicks++
		if state.hasMoved.Swap(false) || state.waits.Load() == 0 {
			state.idleTicks = 0
		}
		if state.idleTicks == ticksPerTimeout {
			doubted[c.member] = true
		}
		if c.kind != streamRPC && min(state.idleTicks, c.remote.silentTicks) >= ticksPerTimeout {
			silent[c.member] = true
		}
	}
	for c := range p.dialled {
		// The caller of an RPC stops waiting on its own, and may send another one. So that connection
		// stays, and needs no new handshake if the network is back soon.
		waitsForSilent := silent[c.member] && c.kind != streamRPC && c.progress.idleTicks > 0
		if waitsForSilent || p.isOverdue(c) {
			c.progress.isStalled.Store(true)
			stalled = append(stalled, c)
		}
	}
	return doubted, stalled
}

// countSilence counts one tick of silence for each member that has not responded. A response counts
// only on a connection that is older than the longest wait for that member. A firewall that has
// forgotten the old connections lets new ones pass. The caller holds p.mu.
func (p *Port) countSilence() {
	longestWait := make(map[*remote]int)
	for c := range p.dialled {
		if c.kind != streamRPC {
			longestWait[c.remote] = max(longestWait[c.remote], c.progress.idleTicks)
		}
	}
	for _, r := range p.remotes {
		r.silentTicks++
	}
	for c := range p.dialled {
		c.progress.ageTicks++
		if c.progress.hasRead.Swap(false) && c.progress.ageTicks > longestWait[c.remote] {
			c.remote.silentTicks = 0
		}
	}
}

// isOverdue reports whether nothing has moved on a connection for the longer limit. The caller holds
// p.mu.
func (p *Port) isOverdue(c *Outbound) bool {
	idle := time.Duration(c.progress.idleTicks) * p.Timeout / ticksPerTimeout
	draining := time.Duration(min(c.progress.buffered.Load(), maxBufferedPieces)) * time.Second
	return idle >= p.StallTimeout()+draining
}

// raftConn is a connection that raft has opened. raft reads only when it expects a response, so each
// read and each write is a wait. raft's transport has no timeout of its own, which would give an
// append of any size the same time.
type raftConn struct{ *Outbound }

// Read implements net.Conn.
func (c raftConn) Read(b []byte) (int, error) {
	c.BeginWait()
	defer c.EndWait()
	return c.Outbound.Read(b)
}

// Write implements net.Conn.
func (c raftConn) Write(b []byte) (int, error) {
	c.BeginWait()
	defer c.EndWait()
	return c.Outbound.Write(b)
}
