package consensus

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
)

// unreachableCache caches the result of Group.Unreachable.
type unreachableCache struct {
	mu        sync.Mutex
	checkedAt time.Time
	failures  map[string]string
}

// Unreachable dials every other member's Raft port and returns the failures, mapping each member's
// name to its address and error. A node that has not joined yet dials the nodes in its settings
// instead.
//
// The call takes at most 2 seconds or twice Config.HeartbeatTimeout, whichever is longer. The
// result is cached for a second, since anyone with access to the health port can trigger a call.
func (g *Group) Unreachable() map[string]string {
	g.unreachable.mu.Lock()
	defer g.unreachable.mu.Unlock()
	if time.Since(g.unreachable.checkedAt) > time.Second {
		g.unreachable.failures = g.probeMembers()
		g.unreachable.checkedAt = time.Now()
	}
	return maps.Clone(g.unreachable.failures)
}

// probeMembers is like Unreachable but bypasses the cache.
func (g *Group) probeMembers() map[string]string {
	ctx, cancel := context.WithTimeout(g.ctx, g.cfg.RPCTimeout)
	defer cancel()

	var mu sync.Mutex
	var wg sync.WaitGroup
	out := make(map[string]string)
	for _, m := range g.role.Report().Members {
		if m.ID == g.cfg.Name {
			continue
		}
		wg.Go(func() {
			addrs, err := g.probeMember(ctx, m)
			if err == nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			out[m.ID] = peer.DescribeFailure(addrs, err)
		})
	}

	wg.Wait()
	return out
}

// probeMember dials another node's Raft port and returns the addresses it tried.
func (g *Group) probeMember(ctx context.Context, m healthcheck.Member) (addrs []string, err error) {
	if m.Member == "" { // the cluster has not been bootstrapped yet
		_, err = g.port.Discover(ctx, m.Raft, peer.DiscoveryRequest{}, g.cfg.RPCTimeout)
		return []string{m.Raft}, err
	}

	addrs = g.port.Node.AddressesOf(m.Member)
	conn, err := g.port.ConnectAt(ctx, peer.StreamLiveness, m.Member, addrs)
	if err != nil {
		return addrs, err
	}
	return addrs, conn.Close()
}
