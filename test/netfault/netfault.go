// Package netfault extends package relay with the conditions that only tests need: distant hosts,
// packet loss, firewalls, addresses that move to another machine, and overlapping faults that heal
// separately.
package netfault

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
)

// Network is a relay.Network with additional faults. It takes over Gate and SetFaults, so callers
// must not use them.
type Network struct {
	*relay.Network
	random  func() float64 // random source for lossy links; returns a value between 0 and 1
	latency time.Duration  // one way; see SetRoundTrip

	mu     sync.Mutex
	faults []*fault
	held   map[relay.Link]int // see Held
	routes map[string]route   // by the relay's listen address
}

// A route is where a relay forwards connections.
type route struct{ node, target string }

// A fault describes how a set of links misbehaves.
type fault struct {
	links []relay.Link
	cut   bool
	delay time.Duration // average added latency
	lossy bool
}

// Dialled returns a value for Link.From that only matches connections opened by the given endpoint.
// Tests use it to simulate a firewall that blocks a node's outgoing connections but lets it respond
// on incoming ones.
func Dialled(by string) string { return "connections of " + by }

// New returns an empty Network. See relay.New for isDying.
func New(isDying func(node string) bool) *Network {
	n := &Network{
		Network: relay.New(isDying),
		random:  rand.Float64,
		held:    map[relay.Link]int{},
		routes:  map[string]route{},
	}
	n.Gate = n.gate
	return n
}

// Add is like relay.Network.Add but also records the route for NodeLinks and Redirect.
func (n *Network) Add(node, caller, addr, target string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.routes[addr] = route{node, target}
	n.Network.Add(node, caller, addr, target)
}

// Sever blocks the given links until heal is called. A link that is severed more than once stays
// blocked until every call has been healed.
func (n *Network) Sever(links ...relay.Link) (heal func()) {
	return n.addFault(&fault{links: links, cut: true})
}

// Held returns the number of connections that are blocked on data sent since l was severed.
func (n *Network) Held(l relay.Link) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.held[l]
}

func (n *Network) addHeld(l relay.Link, delta int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.held[l] += delta
}

// Isolate severs all of a node's links. heal resets their connections before restoring them, so the
// blocked data is never delivered.
func (n *Network) Isolate(node string) (heal func()) {
	restore := n.Sever(n.NodeLinks(node)...)
	return func() {
		n.ResetConns(node)
		restore()
	}
}

// Slow adds roughly the given latency to the links until heal is called.
func (n *Network) Slow(delay time.Duration, links ...relay.Link) (heal func()) {
	return n.addFault(&fault{links: links, delay: delay})
}

// Lossy simulates packet loss on the links until heal is called. As with real TCP, applications see
// this as retransmission stalls and occasional connection resets.
func (n *Network) Lossy(links ...relay.Link) (heal func()) {
	return n.addFault(&fault{links: links, lossy: true})
}

func (n *Network) addFault(f *fault) (heal func()) {
	n.updateFaults(func() { n.faults = append(n.faults, f) })
	return func() {
		n.updateFaults(func() { n.faults = slices.DeleteFunc(n.faults, func(o *fault) bool { return o == f }) })
	}
}

// NodeLinks returns all links to and from node, including those to Clients and Probers.
func (n *Network) NodeLinks(node string) []relay.Link {
	n.mu.Lock()
	defer n.mu.Unlock()

	out := append(relay.Both(node, relay.Clients), relay.Both(node, relay.Probers)...)
	for _, r := range n.routes {
		out = append(out, relay.Both(node, r.node)...)
	}
	return out
}

// Redirect points the relay listening on addr at target, one of node's ports. If target is empty,
// the relay refuses connections. Existing connections are reset, as if another machine had taken
// over the address. heal restores the previous target.
func (n *Network) Redirect(addr, node, target string) (heal func()) {
	n.mu.Lock()
	defer n.mu.Unlock()

	before := n.routes[addr]
	n.routes[addr] = route{node, target}
	n.SetTarget(addr, node, target)
	return func() { n.Redirect(addr, before.node, before.target) }
}

// Heal removes all faults from the links.
func (n *Network) Heal() { n.updateFaults(func() { n.faults = nil }) }

// updateFaults calls update with n.mu held and then passes the combined faults to the relays.
func (n *Network) updateFaults(update func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	update()

	var cut []relay.Link
	slow := map[relay.Link]time.Duration{}
	for _, f := range n.faults {
		if f.cut {
			cut = append(cut, f.links...)
		}
		for _, l := range f.links {
			slow[l] = max(slow[l], f.delay)
		}
	}
	n.SetFaults(cut, slow)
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

// gate implements relay.Network.Gate.
func (n *Network) gate(ctx context.Context, l relay.Link, caller string) error {
	time.Sleep(n.latency)
	if err := n.applyFaults(ctx, l); err != nil {
		return err
	}
	if l.From != caller {
		return nil
	}
	return n.applyFaults(ctx, relay.Link{From: Dialled(caller), To: l.To})
}

// applyFaults is like Wait but also simulates packet loss and counts held connections.
func (n *Network) applyFaults(ctx context.Context, l relay.Link) error {
	cut, lossy := n.linkFaults(l)
	if lossy {
		switch chance := n.random(); {
		case chance < resetChance:
			return errLost
		case chance < resetChance+stallChance:
			select {
			case <-time.After(minStall + rand.N(maxStall-minStall)):
			case <-ctx.Done():
			}
		}
	}

	if cut {
		n.addHeld(l, 1)
		defer n.addHeld(l, -1)
	}
	return n.Wait(ctx, l)
}

// linkFaults reports whether l is severed and whether it is lossy.
func (n *Network) linkFaults(l relay.Link) (cut, lossy bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, f := range n.faults {
		if slices.Contains(f.links, l) {
			cut = cut || f.cut
			lossy = lossy || f.lossy
		}
	}
	return cut, lossy
}
