package consensus_test

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/netfault"
)

// relays intercepts the Raft connections between nodes, with one relay for each ordered pair.
type relays struct {
	*netfault.Network
	addrs []string
}

// responseLink returns the link that carries responses on connections dialled from one node to
// another.
func responseLink(from, to int) relay.Link {
	return relay.Link{From: fmt.Sprint(to), To: fmt.Sprint(from, " calling ", to)}
}

// drop blocks traffic in both directions on connections dialled from one node to another, until
// Heal is called.
func (r relays) drop(from, to int) {
	link := responseLink(from, to)
	r.Sever(relay.Both(link.From, link.To)...)
}

// startWithRelays is like startCluster but puts relays between the nodes.
func startWithRelays(t *testing.T, n int, configure ...func(*engine.Config)) (*cluster, relays) {
	t.Helper()
	c := newCluster(t, n, configure...)
	r := c.addRelays()
	c.startBehindRelays(r)
	c.Settle()
	return c, r
}

// addRelays puts relays between the nodes. It takes effect the next time they start.
func (c *cluster) addRelays() relays {
	c.T.Helper()
	r := relays{Network: netfault.New(func(string) bool { return false })}
	for i := range c.Nodes {
		network := relayedNetwork{relays: make(map[string]string)}
		for j := range c.Nodes {
			if j == i {
				continue
			}
			addr := harness.FreePorts(c.T, 1)[0]
			target := c.Configs[j].RaftListen
			link := responseLink(i, j)
			r.Add(link.From, link.To, addr, target)
			r.addrs = append(r.addrs, addr)
			network.relays[target] = addr
		}
		c.Configs[i].Network = network
	}

	c.T.Cleanup(r.Close)
	c.T.Cleanup(c.StopAll) // stop the nodes before the relays, or they will report crashes
	return r
}

// startBehindRelays starts all the nodes and waits until their relays accept connections.
func (c *cluster) startBehindRelays(r relays) {
	c.T.Helper()
	for i := range c.Nodes {
		c.Start(i)
	}
	for _, addr := range r.addrs {
		harness.WaitForPort(c.T, "a relay", addr)
	}
}

// relayedNetwork routes a node's outgoing connections through relays.
type relayedNetwork struct {
	peer.TCP
	relays map[string]string // maps target addresses to relay addresses
}

func (n relayedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.TCP.Dial(ctx, cmp.Or(n.relays[addr], addr))
}
