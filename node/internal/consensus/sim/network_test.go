package sim

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// conditions describe how slow the network and the processor are. The zero value is a fast network.
type conditions struct {
	roundTrip time.Duration
	mbit      float64 // Mbit/s that each host can send; 0: no limit
	// work is the time that the only processor needs for a message. A new connection takes as much
	// as connectionWork messages.
	work time.Duration
}

const connectionWork = 20

// route is the direction from one host to another. Hosts are numbered from 0.
type route struct{ from, to int }

// network is TCP in memory. One mutex guards it and all its connections.
type network struct {
	mu sync.Mutex
	conditions
	random     *rand.Rand
	listeners  map[string]*listener // by address
	conns      []*conn
	isCut      map[route]bool    // packets are dropped
	dropsLarge map[route]bool    // see dropLarge
	firewall   map[route]rule    // for new connections
	sendsTill  map[int]time.Time // when each host has sent its queue of long messages
	busyTill   time.Time         // when the processor has done its queue
	dials      int               // connections that were opened
	bytes      int               // that were sent

	tap func(route, []byte) // see listen; may be nil
}

func newNetwork(seed uint64) *network {
	return &network{
		random:     rand.New(rand.NewPCG(seed, 1)),
		listeners:  make(map[string]*listener),
		isCut:      make(map[route]bool),
		dropsLarge: make(map[route]bool),
		firewall:   make(map[route]rule),
		sendsTill:  make(map[int]time.Time),
	}
}

func (n *network) set(c conditions) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conditions = c
}

func (n *network) presentRoundTrip() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.roundTrip
}

// cut drops the packets from one host to others.
func (n *network) cut(from int, to ...int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, host := range to {
		n.isCut[route{from, host}] = true
	}
}

// mtu is the size of the largest message that passes dropLarge.
const mtu = 1400

func isLarge(s segment) bool { return len(s.data) > mtu }

// dropLarge drops the large packets from one host to others, as a wrong MTU does, until heal is called.
func (n *network) dropLarge(from int, to ...int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, host := range to {
		n.dropsLarge[route{from, host}] = true
	}
}

// separate drops the packets between one host and others, in both directions.
func (n *network) separate(host int, others ...int) {
	for _, other := range others {
		n.cut(host, other)
		n.cut(other, host)
	}
}

// heal ends all cuts and losses, and removes the rules of the firewall.
func (n *network) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.isCut)
	clear(n.dropsLarge)
	clear(n.firewall)
}

// reset closes all connections of a host, as a firewall may do.
func (n *network) reset(host int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		if c.route.from == host || c.route.to == host {
			c.incoming = []segment{{}}
			c.wake()
		}
	}
}

// forget drops all further packets of the open connections of a host, as a firewall does that has
// lost its table. New connections work.
func (n *network) forget(host int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		if c.route.from == host || c.route.to == host {
			c.isForgotten = true
		}
	}
}

// traffic returns the connections that were opened and the bytes that were sent since the last call.
func (n *network) traffic() (dials, bytes int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	dials = n.dials
	bytes = n.bytes
	n.dials = 0
	n.bytes = 0
	return dials, bytes
}

// listen passes all data that is sent from now on to tap, which must not use the network.
func (n *network) listen(tap func(way route, data []byte)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.tap = tap
}

// travelTime returns how long a packet takes. The caller holds the lock.
func (n *network) travelTime() time.Duration {
	jitter := n.roundTrip/50 + 100*time.Microsecond
	return n.roundTrip/2 + 1 + time.Duration(n.random.Int64N(int64(jitter)))
}

// compute returns when the processor has done the work of so many messages. The caller holds the
// lock.
func (n *network) compute(messages int) time.Time {
	n.busyTill = clock.Later(n.busyTill, time.Now()).Add(time.Duration(messages) * n.work)
	return n.busyTill
}

// process is the view that one run of a node has of the network. It implements peer.Network.
type process struct {
	net  *network
	host int

	// net.mu guards these fields.
	isEnded     bool
	pausedTill  time.Time // see cluster.pause
	appliesFrom time.Time // the state machine waits until then
}

func (p *process) isPaused() bool {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	return time.Now().Before(p.pausedTill)
}

// delayApply makes the state machine of the process wait for some time from now on.
func (p *process) delayApply(d time.Duration) {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	p.appliesFrom = time.Now().Add(d)
}

// awaitApply blocks until the state machine may go on, or the process has ended.
func (p *process) awaitApply() {
	for {
		p.net.mu.Lock()
		left := time.Until(p.appliesFrom)
		p.net.mu.Unlock()
		if left <= 0 || p.hasEnded() {
			return
		}
		time.Sleep(min(left, 50*ms))
	}
}

// end closes all sockets of the process at once. If the host dies, the other ends are not told.
func (p *process) end(hostDies bool) {
	n := p.net
	n.mu.Lock()
	defer n.mu.Unlock()
	p.isEnded = true
	for addr, l := range n.listeners {
		if l.owner == p {
			delete(n.listeners, addr)
		}
	}
	for _, c := range n.conns {
		if c.owner == p {
			c.closeLocked(!hostDies)
		}
	}
}

func (p *process) hasEnded() bool {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	return p.isEnded
}

func (p *process) Listen(addr string) (net.Listener, error) {
	l := &listener{owner: p, addr: address(addr), queue: make(chan *conn, 4096), closed: make(chan struct{})}
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	p.net.listeners[addr] = l
	return l, nil
}

// redialPause is how often dial.Eager sends another SYN.
const redialPause = 100 * time.Millisecond

func (p *process) Dial(ctx context.Context, addr string) (net.Conn, error) {
	way := route{p.host, hostOf(addr)}
	for {
		wait, isOpen := p.sendSYN(way)
		if !clock.Sleep(ctx, wait) {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: context.Cause(ctx)}
		}
		if isOpen {
			return p.connect(way, addr)
		}
	}
}

// sendSYN reports whether a SYN gets a response, and returns how long to wait for it.
func (p *process) sendSYN(way route) (wait time.Duration, isOpen bool) {
	n := p.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if p.isEnded || n.firewall[way] == drops || n.isCut[way] || n.isCut[route{way.to, way.from}] {
		return redialPause, false
	}
	return n.travelTime() + n.travelTime(), true
}

func (p *process) connect(way route, addr string) (net.Conn, error) {
	n := p.net
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.listeners[addr]
	if l == nil || p.isEnded || n.firewall[way] == refuses {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	n.dials++
	n.compute(connectionWork)
	ours := newConn(p, way)
	theirs := newConn(l.owner, route{way.to, way.from})
	ours.isDialled = true
	ours.other = theirs
	theirs.other = ours
	n.conns = slices.DeleteFunc(n.conns, func(c *conn) bool { return c.isClosed })
	n.conns = append(n.conns, ours, theirs)
	l.queue <- theirs
	return ours, nil
}

type listener struct {
	owner  *process
	addr   address
	queue  chan *conn
	closed chan struct{}
	once   sync.Once
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.queue:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.once.Do(func() { close(l.closed) })
	n := l.owner.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[string(l.addr)] == l {
		delete(n.listeners, string(l.addr))
	}
	return nil
}

func (l *listener) Addr() net.Addr { return l.addr }
