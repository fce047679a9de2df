// Package relay simulates an unreliable network between a cluster's nodes and their clients. Each
// relay proxies connections to one of a node's ports and can block or delay their data.
// Relays run in-process, so they do not require root. Faults that only tests need are in
// test/netfault.
//
// The caller is responsible for starting the nodes. Each node must listen on its own address but
// advertise its relay's.
package relay

import (
	"bufio"
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"
)

// Link endpoints other than nodes.
const (
	Clients = "clients" // connections to the HTTP API, for example from the balancer
	Probers = "probers" // connections to the health port
)

// Network manages a cluster's relays and the faults injected into their links. A severed link does
// not forward data, but existing connections stay open and new ones succeed. The blocked data is
// delivered when the link heals.
type Network struct {
	// ReadCaller identifies the node that opened a Raft connection by peeking at the first message,
	// which it must not consume. The default works for dengine nodes. To override it, set it before
	// the first call to Add.
	ReadCaller func(*bufio.Reader) (name string, err error)

	// Gate is called before data is forwarded over l on a connection that caller opened. It may
	// block, or return an error to reset the connection. The default calls Wait. To override it,
	// set it before the first call to Add.
	Gate func(ctx context.Context, l Link, caller string) error

	// Dial connects to a node's real port on behalf of caller. It also returns how many bytes to
	// forward for each call to Gate, which limits the throughput of a slow link. To override it, set
	// it before the first call to Add.
	Dial func(caller, target string) (c net.Conn, window int, err error)

	mu      sync.Mutex
	cut     []Link
	slow    map[Link]time.Duration // average added latency
	changed chan struct{}          // closed and replaced by SetFaults
	relays  []*relay               // copy-on-write
	// isDying is supplied by the caller of New.
	isDying func(node string) bool
}

// A Link is a one-way path between two endpoints. Each endpoint is a node name, Clients or Probers.
type Link struct{ From, To string }

// Both returns the links in both directions between a and b.
func Both(a, b string) []Link { return []Link{{a, b}, {b, a}} }

// New returns an empty Network. isDying must report whether a node has been killed since it was
// last started, even if its process has not exited yet.
func New(isDying func(node string) bool) *Network {
	n := &Network{ReadCaller: readCaller, Dial: dial, changed: make(chan struct{}), isDying: isDying}
	n.Gate = func(ctx context.Context, l Link, _ string) error { return n.Wait(ctx, l) }
	return n
}

// SetFaults replaces all current faults with the given severed and slow links. The caller must not
// modify them afterwards.
func (n *Network) SetFaults(cut []Link, slow map[Link]time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut, n.slow = cut, slow
	close(n.changed)
	n.changed = make(chan struct{})
}

// SetTarget changes the node and target of the relay that was added on addr, and resets its
// connections.
func (n *Network) SetTarget(addr, node, target string) {
	relays := n.allRelays()
	r := relays[slices.IndexFunc(relays, func(r *relay) bool { return r.addr == addr })]

	r.mu.Lock()
	r.to = destination{node, target}
	r.mu.Unlock()
	r.disconnect()
}

// ResetConns resets all connections to or from node.
func (n *Network) ResetConns(node string) {
	for _, r := range n.allRelays() {
		r.resetConns(node)
	}
}

// Remove closes all of node's relays.
func (n *Network) Remove(node string) {
	belongsToNode := func(r *relay) bool { return r.destination().node == node }
	all := n.allRelays()
	n.mu.Lock()
	n.relays = slices.DeleteFunc(slices.Clone(all), belongsToNode)
	n.mu.Unlock()

	for _, r := range all {
		if belongsToNode(r) {
			r.close()
		}
	}
}

// Close closes all relays and resets their connections.
func (n *Network) Close() {
	for _, r := range n.allRelays() {
		r.close()
	}
}

func (n *Network) allRelays() []*relay {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.relays
}

// Wait blocks until the faults on l allow data through. It returns the context's cause if ctx is
// done first.
func (n *Network) Wait(ctx context.Context, l Link) error {
	if _, delay, _ := n.linkFaults(l); delay > 0 {
		select {
		case <-time.After(delay*3/4 + rand.N(delay/2+1)):
		case <-ctx.Done():
		}
	}

	for ctx.Err() == nil {
		cut, _, changed := n.linkFaults(l)
		if !cut {
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

// linkFaults returns the faults on l and a channel that is closed when any fault changes.
func (n *Network) linkFaults(l Link) (cut bool, delay time.Duration, changed <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Contains(n.cut, l), n.slow[l], n.changed
}
