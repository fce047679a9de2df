package peer

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/network/sock"
)

// Requests to members have no fixed deadline. As long as a request is making progress, there is no
// point in abandoning it, since a retry would be no faster. A connection that we are waiting on is
// only closed if it stalls, which means one of two things:
//
//   - We have been waiting for Config.Timeout and have heard nothing from the member on any
//     connection in that time. Either its process is hung or the network is down.
//   - The connection has made no progress for StallTimeout, even though the member is responding on
//     others. Until then, the member may just have a slow disk or CPU.
//
// Time is measured in ticks rather than by the clock, so pausing this process does not make
// connections look stalled.

const (
	// stallTimeoutFactor is the ratio of StallTimeout to Config.Timeout. It allows for a vote that
	// needs three 2s fsyncs and a round trip.
	stallTimeoutFactor = 5
	// ticksPerTimeout is the number of stall checks per Config.Timeout.
	ticksPerTimeout = 8
	// chunkBytes is the chunk size for writing large messages. Each chunk that the kernel accepts
	// counts as progress. Small messages do not, since the kernel accepts them even when the
	// network is down.
	chunkBytes = 32 << 10
	// maxBufferedChunks caps the number of chunks assumed to be in transit when a write returns.
	// Each one extends the wait for the response by a second.
	maxBufferedChunks = 32
)

// StallTimeout returns how long a live member is given to complete one step, such as part of a
// handshake, a response or one chunk of a large message.
func (p *Port) StallTimeout() time.Duration { return stallTimeoutFactor * p.Timeout }

// progress holds a connection's stall detection state.
type progress struct {
	waits    atomic.Int32 // number of active waits; see Outbound.BeginWait
	advanced atomic.Bool  // made progress since the last tick
	received atomic.Bool  // received data since the last tick
	buffered atomic.Int32 // chunks written since the last read
	stalled  atomic.Bool  // set by tick if the connection must be closed

	idleTicks, ageTicks int // guarded by Port.mu
}

// recordSent notes that the kernel has accepted n bytes of a large message.
func (p *progress) recordSent(n int) {
	p.advanced.Store(true)
	p.buffered.Add(int32((n + chunkBytes - 1) / chunkBytes))
}

// BeginWait marks the start of a wait for the member. Until the matching EndWait, the port will
// close the connection if it stalls. Waits can overlap.
func (c *Outbound) BeginWait() { c.progress.waits.Add(1) }

// EndWait ends a wait started by BeginWait.
func (c *Outbound) EndWait() { c.progress.waits.Add(-1) }

// Read implements net.Conn.
func (c *Outbound) Read(b []byte) (int, error) {
	alreadyStalled := c.progress.stalled.Load()
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.progress.advanced.Store(true)
		c.progress.buffered.Store(0)
		c.progress.received.Store(true)
		c.port.received(Process{c.member, c.Reply.Incarnation})
	}
	return n, c.translateError(err, alreadyStalled)
}

// Write implements net.Conn.
func (c *Outbound) Write(b []byte) (sent int, err error) {
	alreadyStalled := c.progress.stalled.Load()
	if len(b) <= chunkBytes {
		n, err := c.Conn.Write(b)
		return n, c.translateError(err, alreadyStalled)
	}

	// On a fast link, the kernel has room for the whole message, and chunks would only add packets.
	if sent = sock.WriteNow(c.Conn, b); sent > 0 {
		c.progress.recordSent(sent)
	}
	for chunk := range slices.Chunk(b[sent:], chunkBytes) {
		n, err := c.Conn.Write(chunk)
		sent += n
		if err != nil {
			return sent, c.translateError(err, alreadyStalled)
		}
		c.progress.recordSent(n)
	}
	return sent, nil
}

var errStalled = errors.New("connection stalled: the member is not responding")

// translateError replaces err with errStalled if the connection stalled during the failed read or
// write.
//
// A response can arrive after the stall is detected but before the connection is closed, in which
// case raft returns the connection to its pool. The next user never waited for the member, so it
// receives net.ErrClosed instead and can retry on another connection.
func (c *Outbound) translateError(err error, alreadyStalled bool) error {
	if err != nil && !alreadyStalled && c.progress.stalled.Load() {
		return errStalled
	}
	return err
}

// closeStalled periodically closes stalled connections until the port is closed.
func (p *Port) closeStalled() {
	ticker := time.NewTicker(p.Timeout / ticksPerTimeout)
	defer ticker.Stop()

	for {
		select {
		case <-ticker.C:
		case <-p.ctx.Done():
			return
		}

		suspect, stalled := p.tick()
		// Probe the spares first, so that callers whose connections we close below don't pick up a
		// broken one.
		for member := range suspect {
			p.probeSpares(member)
		}
		for _, c := range stalled {
			c.raw.Close() // the owner will see an error and call Close
		}
	}
}

// tick advances stall detection by one tick. It returns the members whose spare connections may be
// broken, and the connections that have stalled.
func (p *Port) tick() (suspect map[string]bool, stalled []*Outbound) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.countSilence()

	suspect = make(map[string]bool)
	silent := make(map[string]bool) // members that have been unresponsive for Config.Timeout
	for c := range p.outbound {
		state := &c.progress
		state.idleTicks++
		if state.advanced.Swap(false) || state.waits.Load() == 0 {
			state.idleTicks = 0
		}
		if state.idleTicks == ticksPerTimeout {
			suspect[c.member] = true
		}
		if c.kind != streamRPC && min(state.idleTicks, c.remote.silentTicks) >= ticksPerTimeout {
			silent[c.member] = true
		}
	}

	for c := range p.outbound {
		// RPC callers have their own timeouts and can retry, so leave their connections open. This
		// saves a handshake if the network recovers quickly.
		unresponsive := silent[c.member] && c.kind != streamRPC && c.progress.idleTicks > 0
		if unresponsive || p.isOverdue(c) {
			c.progress.stalled.Store(true)
			stalled = append(stalled, c)
		}
	}
	return suspect, stalled
}

// countSilence increments silentTicks for each member that has not responded. A response only
// counts if its connection predates our longest wait for that member, because a firewall that has
// dropped existing connections still allows new ones. The caller must hold p.mu.
func (p *Port) countSilence() {
	longestWait := make(map[*remote]int)
	for c := range p.outbound {
		if c.kind != streamRPC {
			longestWait[c.remote] = max(longestWait[c.remote], c.progress.idleTicks)
		}
	}

	for _, r := range p.remotes {
		r.silentTicks++
	}

	for c := range p.outbound {
		c.progress.ageTicks++
		if c.progress.received.Swap(false) && c.progress.ageTicks > longestWait[c.remote] {
			c.remote.silentTicks = 0
		}
	}
}

// isOverdue reports whether c has made no progress for StallTimeout, plus an allowance for buffered
// chunks. The caller must hold p.mu.
func (p *Port) isOverdue(c *Outbound) bool {
	idle := time.Duration(c.progress.idleTicks) * p.Timeout / ticksPerTimeout
	draining := time.Duration(min(c.progress.buffered.Load(), maxBufferedChunks)) * time.Second
	return idle >= p.StallTimeout()+draining
}

// raftConn is an outbound connection used by raft. Since raft only reads when it expects a
// response, every read and write counts as a wait. We don't use the raft transport's own timeout,
// because it does not scale with the size of an append.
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
