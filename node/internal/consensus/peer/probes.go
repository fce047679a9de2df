package peer

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/replica"
)

// A probe is a short request that a node sends for every few reads, so neither JSON nor reflection encodes it. It is a number of
// eight bytes, big-endian. The response is an Answer: a byte that is not 0 if it is OK, and then the numbers.
const (
	probeBytes  = 8
	answerBytes = 25
)

// Answer is the response to a probe.
type Answer struct {
	OK          bool   // the peer could answer
	Number      uint64 // the probe's number
	Term, Index uint64 // Index is only set on StreamIndex
}

func (a *Answer) encode() []byte {
	b := make([]byte, 1, answerBytes)
	if a.OK {
		b[0] = 1
	}
	for _, n := range []uint64{a.Number, a.Term, a.Index} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func (a *Answer) decode(b *[answerBytes]byte) {
	n := binary.BigEndian.Uint64
	*a = Answer{OK: b[0] != 0, Number: n(b[1:]), Term: n(b[9:]), Index: n(b[17:])}
}

// answerProbes answers a member's probes on a connection until it ends, or carries none for probeIdle.
func (p *Port) answerProbes(c net.Conn, member string, answer func(member string) Answer) {
	var in [probeBytes]byte
	for {
		if err := c.SetReadDeadline(time.Now().Add(probeIdle)); err != nil {
			return
		}
		if _, err := io.ReadFull(c, in[:]); err != nil {
			return
		}
		a := answer(member)
		a.Number = binary.BigEndian.Uint64(in[:])
		if _, err := c.Write(a.encode()); err != nil {
			return
		}
	}
}

// Probes sends probes of one kind to the peers of this node, over one connection to each. Only one probe at a time waits for
// a peer's answer. Of the probes that are requested in the meantime, only the newest is sent, since its answer is valid for
// all of them.
type Probes struct {
	port     *Port
	tasks    *replica.Tasks
	patience time.Duration // timeout for connecting, and for an answer
	kind     byte          // StreamTerm or StreamIndex
	answered func(peer string, b Answer)

	mu     sync.Mutex
	to     map[string]*prober // by member id
	closed bool
}

// prober sends the probes to one peer, in a goroutine of its own.
type prober struct {
	next   chan uint64           // has the number of the newest probe that was not sent yet
	asked  atomic.Uint64         // number of the probe that waits for its answer; 0 if there is none
	failed atomic.Pointer[error] // result of the last attempt to connect; nil before the first one
	end    context.CancelFunc    // ends the goroutine, and closes the connection
	conn   net.Conn              // nil if there is no connection
	keep   func() bool           // makes end leave conn alone
}

// NewProbes returns a Probes for one kind of connection, StreamTerm or StreamIndex. patience is the timeout for connecting
// and for an answer. answered is called for each answer.
func NewProbes(p *Port, t *replica.Tasks, patience time.Duration, kind byte, answered func(peer string, b Answer)) *Probes {
	return &Probes{port: p, tasks: t, patience: patience, kind: kind, answered: answered, to: make(map[string]*prober)}
}

// Ask sends a probe to a peer without waiting for the answer. The numbers for a peer are not 0 and never decrease. A probe may
// get lost. The caller can then send it again under the same number.
func (p *Probes) Ask(peer string, number uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}
	l := p.to[peer]
	if l == nil {
		ctx, end := context.WithCancel(context.Background())
		l = &prober{next: make(chan uint64, 1), end: end}
		p.to[peer] = l
		p.tasks.Go(func() { p.run(ctx, peer, l) })
	}
	if l.asked.Load() == number {
		return
	}
	select {
	case <-l.next: // the new probe replaces this one
	default:
	}
	l.next <- number
}

// run sends the probes to a peer until ctx ends.
func (p *Probes) run(ctx context.Context, peer string, l *prober) {
	for {
		select {
		case number := <-l.next:
			l.asked.Store(number)
			reused := l.conn != nil
			b, err := p.exchange(ctx, peer, l, number)
			if err != nil && reused { // the peer may have restarted, or closed the idle connection
				b, err = p.exchange(ctx, peer, l, number)
			}
			l.asked.Store(0)
			if err == nil {
				p.answered(peer, b)
			}
		case <-ctx.Done():
			return
		}
	}
}

// exchange sends a probe and returns the answer. It opens a connection if there is none.
func (p *Probes) exchange(ctx context.Context, peer string, l *prober, number uint64) (b Answer, err error) {
	if l.conn == nil {
		dialing, cancel := context.WithTimeout(ctx, p.patience)
		conn, _, err := p.port.Connect(dialing, p.kind, peer)
		cancel()
		l.failed.Store(&err)
		if err != nil {
			return b, err
		}
		l.conn, l.keep = conn, context.AfterFunc(ctx, func() { conn.Close() })
	}
	err = l.conn.SetDeadline(time.Now().Add(p.patience))
	if err == nil {
		_, err = l.conn.Write(binary.BigEndian.AppendUint64(nil, number))
	}
	if err == nil {
		var in [answerBytes]byte
		_, err = io.ReadFull(l.conn, in[:])
		b.decode(&in)
	}
	if err != nil {
		l.keep()
		l.conn.Close()
		l.conn = nil
	}
	return b, err
}

// DialError returns why the last attempt to connect to a peer failed, or nil if it succeeded or is the first one.
func (p *Probes) DialError(peer string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.to[peer]; l != nil {
		if err := l.failed.Load(); err != nil {
			return *err
		}
	}
	return nil
}

// Keep closes the connections to all peers except for these.
func (p *Probes) Keep(peers ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for peer, l := range p.to {
		if !slices.Contains(peers, peer) {
			l.end()
			delete(p.to, peer)
		}
	}
}

// Close closes all connections. Later probes are ignored.
func (p *Probes) Close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.Keep()
}
