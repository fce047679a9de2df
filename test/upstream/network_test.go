package upstream

import (
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// latency is the one-way delay between two nodes.
const latency = 2 * time.Millisecond

var errUnreachable = errors.New("host is unreachable")

// A network carries byte streams between nodes. Like TCP, it can delay a stream or break it, but it
// never changes, duplicates or reorders the bytes.
type network struct {
	mu           sync.Mutex
	changed      *sync.Cond
	hosts        map[string]*host
	held         map[route]bool
	disconnected map[route]bool
	streams      map[route][]net.Conn // the network's own ends of the connections on each route
}

// A route is a one-way path between two nodes.
type route struct{ from, to string }

func newNetwork() *network {
	n := &network{
		hosts:        make(map[string]*host),
		held:         make(map[route]bool),
		disconnected: make(map[route]bool),
		streams:      make(map[route][]net.Conn),
	}
	n.changed = sync.NewCond(&n.mu)
	return n
}

// hold delays everything that from sends to to, until release is called.
func (n *network) hold(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.held[route{from, to}] = true
}

func (n *network) release(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.held, route{from, to})
	n.changed.Broadcast()
}

func (n *network) releaseAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.held)
	n.changed.Broadcast()
}

// disconnect resets the connections that were dialled along r, and refuses new ones.
func (n *network) disconnect(r route) {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.disconnected[r] = true
	for _, conn := range n.streams[r] {
		conn.Close()
	}
	delete(n.streams, r)
}

func (n *network) reconnectAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.disconnected)
}

// forward copies bytes from src to dst. What was sent before src closed is still delivered.
func (n *network) forward(r route, src, dst net.Conn) {
	type packet struct {
		data    []byte
		arrival time.Time
	}

	inFlight := make(chan packet, 64)
	go func() {
		defer close(inFlight)
		buf := make([]byte, 32<<10)
		for {
			size, err := src.Read(buf)
			if err != nil {
				return
			}
			inFlight <- packet{slices.Clone(buf[:size]), time.Now().Add(latency)}
		}
	}()

	defer dst.Close()
	for p := range inFlight {
		time.Sleep(time.Until(p.arrival))
		n.waitUntilReleased(r)
		_, _ = dst.Write(p.data) // fails only if the connection is broken, which drops the packet
	}
}

func (n *network) waitUntilReleased(r route) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for n.held[r] {
		n.changed.Wait()
	}
}

// A host is one process's access to the network. It implements raft.StreamLayer.
type host struct {
	net     *network
	name    string
	backlog chan net.Conn
	closed  chan struct{}
	conns   []net.Conn // guarded by net.mu
}

func (n *network) listen(name string) *host {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := &host{net: n, name: name, backlog: make(chan net.Conn, 128), closed: make(chan struct{})}
	n.hosts[name] = h
	return h
}

func (h *host) Dial(to raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	n := h.net
	n.mu.Lock()
	defer n.mu.Unlock()

	out := route{h.name, string(to)}
	peer := n.hosts[out.to]
	if peer == nil || n.hosts[h.name] != h || n.disconnected[out] {
		return nil, errUnreachable
	}

	client, near := net.Pipe()
	far, server := net.Pipe()
	h.conns = append(h.conns, client)
	peer.conns = append(peer.conns, server)
	n.streams[out] = append(n.streams[out], near, far)

	go n.forward(out, near, far)
	go n.forward(route{out.to, out.from}, far, near)
	peer.backlog <- server
	return client, nil
}

func (h *host) Accept() (net.Conn, error) {
	select {
	case conn := <-h.backlog:
		return conn, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

// Close closes all of the host's sockets, as the kernel does when a process dies.
func (h *host) Close() error {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	if h.net.hosts[h.name] != h { // already closed
		return nil
	}
	delete(h.net.hosts, h.name)
	close(h.closed)
	for _, conn := range h.conns {
		conn.Close()
	}
	return nil
}

func (h *host) Addr() net.Addr { return address(h.name) }

// address implements net.Addr.
type address string

func (a address) Network() string { return "test" }
func (a address) String() string  { return string(a) }
