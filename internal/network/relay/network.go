// Package relay simulates an unreliable network between a cluster's nodes and their clients. Each
// relay proxies connections to one of a node's ports and can block, delay or drop their data.
// Relays run in-process, so they do not require root.
//
// The caller is responsible for starting the nodes. Each node must listen on its own address but
// advertise its relay's.
package relay

import (
	"bufio"
	"context"
	"errors"
	"math/rand/v2"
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

	mu      sync.Mutex
	faults  []*fault
	held    map[Link]int   // see Held
	changed chan struct{}  // closed and replaced whenever faults changes
	relays  []*relay       // copy-on-write
	random  func() float64 // random source for lossy links; returns a value between 0 and 1
	// isDying is supplied by the caller of New.
	isDying func(node string) bool
}

// A fault describes how a set of links misbehaves.
type fault struct {
	links []Link
	cut   bool
	delay time.Duration // average added latency
	lossy bool
}

// A Link is a one-way path between two endpoints. Each endpoint is a node name, Clients or Probers.
type Link struct{ From, To string }

// Dialled returns a value for Link.From that only matches connections opened by the given endpoint.
// Tests use it to simulate a firewall that blocks a node's outgoing connections but lets it respond
// on incoming ones.
func Dialled(by string) string { return "connections of " + by }

// Both returns the links in both directions between a and b.
func Both(a, b string) []Link { return []Link{{a, b}, {b, a}} }

// New returns an empty Network. isDying must report whether a node has been killed since it was
// last started, even if its process has not exited yet.
func New(isDying func(node string) bool) *Network {
	return &Network{
		ReadCaller: readCaller,
		held:       map[Link]int{},
		changed:    make(chan struct{}),
		random:     rand.Float64,
		isDying:    isDying,
	}
}

// Sever blocks the given links until heal is called. A link that is severed more than once stays
// blocked until every call has been healed.
func (n *Network) Sever(links ...Link) (heal func()) {
	return n.addFault(&fault{links: links, cut: true})
}

// Held returns the number of connections that have data blocked on the severed link l.
func (n *Network) Held(l Link) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.held[l]
}

func (n *Network) addHeld(l Link, delta int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.held[l] += delta
}

// Isolate severs all of a node's links. heal resets their connections before restoring them, so the
// blocked data is never delivered.
func (n *Network) Isolate(node string) (heal func()) {
	restore := n.Sever(n.NodeLinks(node)...)
	return func() {
		for _, r := range n.allRelays() {
			r.resetConns(node)
		}
		restore()
	}
}

// Slow adds roughly the given latency to the links until heal is called.
func (n *Network) Slow(delay time.Duration, links ...Link) (heal func()) {
	return n.addFault(&fault{links: links, delay: delay})
}

// Lossy simulates packet loss on the links until heal is called. As with real TCP, applications see
// this as retransmission stalls and occasional connection resets.
func (n *Network) Lossy(links ...Link) (heal func()) {
	return n.addFault(&fault{links: links, lossy: true})
}

func (n *Network) addFault(f *fault) (heal func()) {
	n.updateFaults(func() { n.faults = append(n.faults, f) })
	return func() {
		n.updateFaults(func() { n.faults = slices.DeleteFunc(n.faults, func(o *fault) bool { return o == f }) })
	}
}

// NodeLinks returns all links to and from node, including those to Clients and Probers.
func (n *Network) NodeLinks(node string) []Link {
	out := append(Both(node, Clients), Both(node, Probers)...)
	for _, r := range n.allRelays() {
		out = append(out, Both(node, r.destination().node)...)
	}
	return out
}

// Redirect points the relay listening on addr at target, one of node's ports. If target is empty,
// the relay refuses connections. Existing connections are reset, as if another machine had taken
// over the address. heal restores the previous target.
func (n *Network) Redirect(addr, node, target string) (heal func()) {
	relays := n.allRelays()
	i := slices.IndexFunc(relays, func(r *relay) bool { return r.addr == addr })
	r := relays[i]
	before := r.destination()

	redirect := func(to destination) {
		r.mu.Lock()
		r.to = to
		r.mu.Unlock()
		r.disconnect()
	}
	redirect(destination{node, target})
	return func() { redirect(before) }
}

// SetFaults replaces all current faults with the given severed and slow links.
func (n *Network) SetFaults(cut []Link, slow map[Link]time.Duration) {
	n.updateFaults(func() {
		n.faults = []*fault{{links: cut, cut: true}}
		for l, delay := range slow {
			n.faults = append(n.faults, &fault{links: []Link{l}, delay: delay})
		}
	})
}

// Heal removes all faults.
func (n *Network) Heal() { n.SetFaults(nil, nil) }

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

// updateFaults calls f with n.mu held and then wakes all goroutines waiting for the faults to
// change.
func (n *Network) updateFaults(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	close(n.changed)
	n.changed = make(chan struct{})
}

// Lossy link parameters. TCP waits at least 200 ms before retransmitting a segment, and doubles the
// wait after each further loss.
const (
	stallChance = 0.01
	resetChance = 0.001
	minStall    = 200 * time.Millisecond
	maxStall    = 800 * time.Millisecond
)

// errLost is the cause recorded when a lossy link resets a connection.
var errLost = errors.New("too many packets were lost")

// applyFaults blocks until the faults on l allow data through. It returns errLost if the connection
// should be reset, or the context's cause if ctx is done first.
func (n *Network) applyFaults(ctx context.Context, l Link) error {
	faults, _ := n.linkFaults(l)
	wait := faults.delay*3/4 + rand.N(faults.delay/2+1)
	if faults.lossy {
		switch chance := n.random(); {
		case chance < resetChance:
			return errLost
		case chance < resetChance+stallChance:
			wait += minStall + rand.N(maxStall-minStall)
		}
	}

	if wait > 0 {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}

	for ctx.Err() == nil {
		faults, changed := n.linkFaults(l)
		if !faults.cut {
			return nil
		}

		n.addHeld(l, 1)
		select {
		case <-changed:
		case <-ctx.Done():
		}
		n.addHeld(l, -1)
	}
	return context.Cause(ctx)
}

// linkFaults returns the combined faults on l and a channel that is closed when any fault changes.
func (n *Network) linkFaults(l Link) (combined fault, changed <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, f := range n.faults {
		if slices.Contains(f.links, l) {
			combined.cut = combined.cut || f.cut
			combined.lossy = combined.lossy || f.lossy
			combined.delay = max(combined.delay, f.delay)
		}
	}
	return combined, n.changed
}
