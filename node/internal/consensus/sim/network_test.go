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

// conditions sets the speed of the simulated network and CPU. The zero value is a fast network.
type conditions struct {
	roundTrip time.Duration
	mbit      float64 // outbound bandwidth per host in Mbit/s; zero means unlimited
	// cpuCost is the time it takes to process one message on the single CPU that all nodes share.
	// Opening a connection costs as much as dialCost messages.
	work time.Duration
}

const connectionWork = 20

// A route is a one-way path between two hosts. Hosts are numbered from 0.
type route struct{ from, to int }

// A network is an in-memory simulation of TCP. A single mutex guards the network and all its
// connections.
type network struct {
	mu sync.Mutex
	conditions
	random    *rand.Rand
	listeners map[string]*listener // keyed by address
	conns     []*conn

	isCut      map[route]bool // routes that drop all packets
	dropsLarge map[route]bool // routes that drop large packets; see dropLarge
	firewall   map[route]rule // rules for new connections

	sendsTill map[int]time.Time // when each host's queue of large messages will be empty
	busyTill  time.Time         // when the CPU's queue will be empty

	dials int // connections opened since the last takeTraffic
	bytes int // bytes sent since the last takeTraffic

	tap func(route, []byte) // optional; see setTap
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

// cut drops all packets from one host to the others, in that direction only.
func (n *network) cut(from int, to ...int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, host := range to {
		n.isCut[route{from, host}] = true
	}
}

// mtu is the size of the largest message that dropLarge lets through.
const mtu = 1400

func isLarge(s segment) bool { return len(s.data) > mtu }

// dropLarge simulates a misconfigured MTU by dropping large packets from one host to the others
// until heal is called.
func (n *network) dropLarge(from int, to ...int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, host := range to {
		n.dropsLarge[route{from, host}] = true
	}
}

// partition drops all packets between host and others, in both directions.
func (n *network) separate(host int, others ...int) {
	for _, other := range others {
		n.cut(host, other)
		n.cut(other, host)
	}
}

// heal removes all partitions, packet loss and firewall rules.
func (n *network) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.isCut)
	clear(n.dropsLarge)
	clear(n.firewall)
}

// reset simulates a firewall resetting all of a host's connections.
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

// blackhole silently drops all further packets on a host's existing connections, like a firewall
// that has lost its connection table. New connections are unaffected.
func (n *network) forget(host int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		if c.route.from == host || c.route.to == host {
			c.isForgotten = true
		}
	}
}

// takeTraffic returns the number of connections opened and bytes sent, and resets both counters.
func (n *network) traffic() (dials, bytes int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	dials = n.dials
	bytes = n.bytes
	n.dials = 0
	n.bytes = 0
	return dials, bytes
}

// setTap arranges for tap to be called with all data sent from now on. tap must not call back into
// the network.
func (n *network) listen(tap func(way route, data []byte)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.tap = tap
}

// latency returns the one-way delay for a packet, including jitter. n.mu must be held.
func (n *network) travelTime() time.Duration {
	jitter := n.roundTrip/50 + 100*time.Microsecond
	return n.roundTrip/2 + 1 + time.Duration(n.random.Int64N(int64(jitter)))
}

// useCPU queues the given number of messages for processing and returns when they will be finished.
// n.mu must be held.
func (n *network) compute(messages int) time.Time {
	n.busyTill = clock.Later(n.busyTill, time.Now()).Add(time.Duration(messages) * n.work)
	return n.busyTill
}

// A process gives a node access to the network from startup until it exits. It implements
// peer.Network.
type process struct {
	net  *network
	host int

	// Guarded by net.mu.
	isEnded     bool
	pausedTill  time.Time // see cluster.pause
	appliesFrom time.Time // see delayApply
}

func (p *process) isPaused() bool {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	return time.Now().Before(p.pausedTill)
}

// delayApply stalls the process's state machine for d.
func (p *process) delayApply(d time.Duration) {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	p.appliesFrom = time.Now().Add(d)
}

// awaitApply blocks until the state machine is no longer stalled or the process has exited.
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

// exit closes all of the process's sockets. If hostDies is set, the peers are not notified.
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

// redialInterval matches the interval at which dial.Eager resends its SYN.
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

// sendSYN returns how long the dialler should wait and whether its SYN will have been answered by
// then.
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
