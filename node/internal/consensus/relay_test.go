package consensus_test

import (
	"cmp"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/engine"
)

// relay forwards the connections from one node to the Raft port of another one. It can drop their
// packets, or delay their responses.
type relay struct {
	addr string
	wg   sync.WaitGroup
	pass sync.RWMutex // locked while all packets are dropped
	back sync.RWMutex // locked while responses are delayed
	held atomic.Int32 // number of delayed responses
}

func newRelay(t *testing.T, target string) *relay {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &relay{addr: ln.Addr().String()}
	ctx, cancel := context.WithCancel(context.Background())
	r.wg.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			r.wg.Go(func() { r.join(ctx, c, target) })
		}
	})
	t.Cleanup(func() {
		ln.Close()
		cancel()
		r.wg.Wait()
	})
	return r
}

// drop drops all packets until pass is called.
func (r *relay) drop() (pass func()) {
	r.pass.Lock()
	return sync.OnceFunc(r.pass.Unlock)
}

// hold delays all responses until pass is called.
func (r *relay) hold() (pass func()) {
	r.back.Lock()
	return sync.OnceFunc(r.back.Unlock)
}

// heldResponses returns the number of delayed responses.
func (r *relay) heldResponses() int { return int(r.held.Load()) }

// join connects a connection to the target, until one side closes it or ctx ends.
func (r *relay) join(ctx context.Context, from net.Conn, target string) {
	to, err := net.Dial("tcp", target)
	if err != nil {
		from.Close()
		return
	}
	stop := context.AfterFunc(ctx, func() { from.Close() })
	defer stop()
	r.wg.Go(func() { r.pump(from, to, r.backward) })
	r.pump(to, from, r.forward)
}

// pump copies data until one side closes its connection, and then closes the other one. While
// packets are dropped, the other side does not notice the end either.
func (r *relay) pump(to, from net.Conn, pass func(net.Conn, []byte) bool) {
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if !pass(to, buf[:n]) || err != nil {
			break
		}
	}
	to.Close()
	from.Close()
}

func (r *relay) forward(to net.Conn, b []byte) bool {
	r.pass.RLock()
	defer r.pass.RUnlock()
	_, err := to.Write(b)
	return err == nil
}

func (r *relay) backward(to net.Conn, b []byte) bool {
	r.held.Add(1)
	r.back.RLock()
	r.held.Add(-1)
	defer r.back.RUnlock()
	return r.forward(to, b)
}

// startWithRelays is startCluster with a relay between each pair of nodes: see interpose.
func startWithRelays(t *testing.T, n int, tune ...func(*engine.Config)) (*cluster, [][]*relay) {
	t.Helper()
	c := newCluster(t, n, tune...)
	relays := c.interpose()
	for i := range n {
		c.Start(i)
	}
	c.Settle()
	return c, relays
}

// interpose puts a relay between each pair of nodes from their next start on: relays[i][j] is on the
// way from i to j.
func (c *cluster) interpose() [][]*relay {
	c.T.Helper()
	out := make([][]*relay, len(c.Nodes))
	for i := range c.Nodes {
		out[i] = make([]*relay, len(c.Nodes))
		network := relayedNetwork{relays: make(map[string]string)}
		for j := range c.Nodes {
			if j != i {
				out[i][j] = newRelay(c.T, c.Configs[j].RaftListen)
				network.relays[c.Configs[j].RaftListen] = out[i][j].addr
			}
		}
		c.Configs[i].Network = network
	}
	c.T.Cleanup(c.StopAll) // stop the nodes before the relays, or the nodes report crashes
	return out
}

// relayedNetwork sends the connections of one node through relays.
type relayedNetwork struct {
	peer.TCP
	relays map[string]string // addresses, by the address of their target
}

func (n relayedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.TCP.Dial(ctx, cmp.Or(n.relays[addr], addr))
}
