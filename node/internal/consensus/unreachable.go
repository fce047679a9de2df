package consensus

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
)

// unreachableCache is what the last call of Group.Unreachable that tried to connect has found.
type unreachableCache struct {
	mu     sync.Mutex
	tried  time.Time
	failed map[string]string
}

// Unreachable tries to connect to the Raft ports of all other members, and returns those where that
// fails, by name, each with its address and the cause. A node that is not a member yet tries the
// nodes that its settings name. Unreachable takes at most 2 seconds, or twice
// Config.HeartbeatTimeout if that is longer. Since any client of the health port can cause a call,
// Unreachable tries once a second at most.
func (g *Group) Unreachable() map[string]string {
	g.unreachable.mu.Lock()
	defer g.unreachable.mu.Unlock()
	if time.Since(g.unreachable.tried) > time.Second {
		g.unreachable.failed = g.connectToAll()
		g.unreachable.tried = time.Now()
	}
	return maps.Clone(g.unreachable.failed)
}

// connectToAll tries to connect to all other members, and returns what Unreachable does.
func (g *Group) connectToAll() map[string]string {
	ctx, cancel := context.WithTimeout(g.ctx, g.cfg.RPCTimeout)
	defer cancel()
	var mu sync.Mutex
	var all sync.WaitGroup
	out := make(map[string]string)
	for _, m := range g.role.Report().Members {
		if m.ID == g.cfg.ID {
			continue
		}
		all.Go(func() {
			addrs, err := g.tryToConnect(ctx, m)
			if err == nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			out[m.ID] = peer.DescribeFailure(addrs, err)
		})
	}
	all.Wait()
	return out
}

// tryToConnect connects to the Raft port of another node, and returns the addresses that it tried.
func (g *Group) tryToConnect(ctx context.Context, m healthcheck.Member) (addrs []string, err error) {
	if m.Member == "" { // the cluster has not been bootstrapped yet
		_, err = g.port.Discover(ctx, m.Raft, peer.DiscoveryRequest{}, g.cfg.RPCTimeout)
		return []string{m.Raft}, err
	}
	addrs = g.port.Node.AddressesOf(m.Member)
	conn, err := g.port.ConnectAt(ctx, peer.StreamLiveness, m.Member, addrs)
	if err == nil {
		err = conn.Close()
	}
	return addrs, err
}
