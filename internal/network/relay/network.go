// Package relay simulates a faulty network between the nodes of a cluster and their clients. Each
// relay forwards the connections to one port of a node, and can block them, delay them or lose
// data. This needs no root, since the relays run in the current process.
//
// The caller starts the nodes. A node must listen on one address, and give the address of its relay
// to the others.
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

// Names for the ends of a Link that are not nodes.
const (
	Clients = "clients" // connections to the HTTP API, for example from the balancer
	Probers = "probers" // connections to the health port
)

// Network has all relays of a cluster, and the faults of its links. A link that is cut forwards no
// bytes, but connections stay open, and new ones can be opened. When the link is healed, the
// delayed bytes arrive.
type Network struct {
	// ReadCaller returns the name of the node that has opened a connection to a Raft port. It must only
	// peek at the first message. New sets it for dengine's nodes; replace it before the first Add.
	ReadCaller func(*bufio.Reader) (name string, err error)

	mu      sync.Mutex
	faults  []*fault
	held    map[Link]int   // see Held
	changed chan struct{}  // closed by the next change of the faults
	relays  []*relay       // never modified, only replaced
	random  func() float64 // from 0 to 1, decides what happens on a lossy link
	isDying func(node string) bool
}

// fault is a fault of some links.
type fault struct {
	links []Link
	cut   bool
	delay time.Duration // of all data, on average
	lossy bool
}

// Link is one direction between two ends. An end is the name of a node, Clients or Probers.
type Link struct{ From, To string }

// Dialled returns an end for Link.From that stands only for connections which the given end has
// opened. So a test can simulate a firewall that blocks a node's own connections, but not its
// responses on other connections.
func Dialled(by string) string { return "connections of " + by }

// Both returns the links in both directions between a and b.
func Both(a, b string) []Link { return []Link{{a, b}, {b, a}} }

// New returns a network without relays. The function isDying reports whether the node has been
// killed since its last start, even if its process has not ended yet.
func New(isDying func(node string) bool) *Network {
	return &Network{
		ReadCaller: readCaller,
		held:       map[Link]int{},
		changed:    make(chan struct{}),
		random:     rand.Float64,
		isDying:    isDying,
	}
}

// Sever blocks links until heal is called. If a link was severed twice, it is blocked until both
// calls are healed.
func (n *Network) Sever(links ...Link) (heal func()) {
	return n.add(&fault{links: links, cut: true})
}

// Held returns the number of connections whose data waits because the link is severed.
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

// Isolate severs all links of a node. Before heal restores the links, it resets their connections,
// so that no delayed bytes arrive.
func (n *Network) Isolate(node string) (heal func()) {
	join := n.Sever(n.Around(node)...)
	return func() {
		for _, r := range n.all() {
			r.drop(node)
		}
		join()
	}
}

// Slow delays all data on the links by about this duration, until heal is called.
func (n *Network) Slow(by time.Duration, links ...Link) (heal func()) {
	return n.add(&fault{links: links, delay: by})
}

// Lossy simulates lost packets on the links until heal is called. Programs see them as TCP does:
// data stalls until it is sent again, and sometimes a connection is reset.
func (n *Network) Lossy(links ...Link) (heal func()) {
	return n.add(&fault{links: links, lossy: true})
}

func (n *Network) add(f *fault) (heal func()) {
	n.change(func() { n.faults = append(n.faults, f) })
	return func() {
		n.change(func() { n.faults = slices.DeleteFunc(n.faults, func(o *fault) bool { return o == f }) })
	}
}

// Around returns all links of a node, also those with Clients and Probers.
func (n *Network) Around(node string) []Link {
	out := append(Both(node, Clients), Both(node, Probers)...)
	for _, r := range n.all() {
		out = append(out, Both(node, r.destination().node)...)
	}
	return out
}

// Redirect makes the relay at an address forward to target, which is a port of node. With an empty
// target, the relay refuses connections. Existing connections are reset, as if another machine had
// taken over the address. heal restores the previous target.
func (n *Network) Redirect(addr, node, target string) (heal func()) {
	relays := n.all()
	i := slices.IndexFunc(relays, func(r *relay) bool { return r.addr == addr })
	r := relays[i]
	before := r.destination()
	redirect := func(to destination) {
		r.mu.Lock()
		r.to = to
		r.mu.Unlock()
		r.shut()
	}
	redirect(destination{node, target})
	return func() { redirect(before) }
}

// Become replaces all faults of the network: exactly these links are then cut or slow.
func (n *Network) Become(cut []Link, slow map[Link]time.Duration) {
	n.change(func() {
		n.faults = []*fault{{links: cut, cut: true}}
		for l, by := range slow {
			n.faults = append(n.faults, &fault{links: []Link{l}, delay: by})
		}
	})
}

// Heal removes all faults of the network.
func (n *Network) Heal() { n.Become(nil, nil) }

// Remove closes the relays of a node.
func (n *Network) Remove(node string) {
	isOfNode := func(r *relay) bool { return r.destination().node == node }
	all := n.all()
	n.mu.Lock()
	n.relays = slices.DeleteFunc(slices.Clone(all), isOfNode)
	n.mu.Unlock()
	for _, r := range all {
		if isOfNode(r) {
			r.close()
		}
	}
}

// Close closes all relays and resets their connections.
func (n *Network) Close() {
	for _, r := range n.all() {
		r.close()
	}
}

func (n *Network) all() []*relay {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.relays
}

// change calls f, which changes faults, and wakes all goroutines that wait for a change.
func (n *Network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	close(n.changed)
	n.changed = make(chan struct{})
}

// Probabilities and durations on a lossy link. TCP sends a lost segment again after at least 200
// ms, and doubles this time whenever the segment is lost again.
const (
	stallChance = 0.01
	resetChance = 0.001
	minStall    = 200 * time.Millisecond
	maxStall    = 800 * time.Millisecond
)

// errLost is why a connection over a lossy link was reset.
var errLost = errors.New("too many packets were lost")

// pass waits until data can be forwarded over a link, according to its faults. It returns the cause
// of ctx if it is done first, and errLost if the connection must be reset.
func (n *Network) pass(ctx context.Context, l Link) error {
	faults, _ := n.faultsOf(l)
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
		faults, changed := n.faultsOf(l)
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

// faultsOf returns all faults of a link together, and a channel that is closed when any fault
// changes.
func (n *Network) faultsOf(l Link) (all fault, changed <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, f := range n.faults {
		if slices.Contains(f.links, l) {
			all.cut = all.cut || f.cut
			all.lossy = all.lossy || f.lossy
			all.delay = max(all.delay, f.delay)
		}
	}
	return all, n.changed
}
