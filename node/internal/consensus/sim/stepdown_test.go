package sim

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
)

// stallTimeout is how long the Raft port waits on a connection that is making no progress.
const stallTimeout = 10 * time.Second

// resetOnLarge resets any connection that carries a large packet from one host to the others.
func (n *network) resetOnLarge(from int, to ...int) {
	n.setTap(func(r route, data []byte) {
		if r.from != from || !slices.Contains(to, r.to) || len(data) <= mtu {
			return
		}

		time.AfterFunc(0, func() { // runs before the packet arrives
			n.mu.Lock()
			defer n.mu.Unlock()
			for _, c := range n.conns {
				if c.peer.route != r || !slices.ContainsFunc(c.incoming, isLarge) {
					continue
				}
				for _, end := range []*conn{c, c.peer} {
					end.incoming = []segment{{}}
					end.wake()
				}
			}
		})
	})
}

// writeLarge writes a value of the given size, waiting at most a second and ignoring the result.
func (c *cluster) writeLarge(host, bytes int) {
	n := c.node(host)
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_, _ = n.Do(ctx, engine.Write{Key: []byte("large"), Value: make([]byte, bytes)})
}

// The leader's heartbeats get through, but one entry keeps being lost and blocks all the entries
// after it.
func TestLeaderStepsAsideIfItCannotReplicate(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		nodes, down, blocked, bytes int
		inject                      func(n *network, from int, to ...int)
		limit                       time.Duration
	}{
		"wrong MTU":                      {3, 0, 2, 4000, (*network).dropLarge, stallTimeout + 3*time.Second},
		"wrong MTU and a large entry":    {3, 0, 2, 200_000, (*network).dropLarge, stallTimeout + 10*time.Second},
		"firewall resets connections":    {3, 0, 2, 4000, (*network).resetOnLarge, stallTimeout + 5*time.Second},
		"only one follower gets entries": {5, 0, 3, 4000, (*network).dropLarge, stallTimeout + 3*time.Second},
		"one gets entries, one is down":  {5, 1, 2, 4000, (*network).dropLarge, stallTimeout + 3*time.Second},
	} {
		run(t, name, options{nodes: tc.nodes, net: lan}, func(c *cluster) {
			old := c.leader()
			c.kill(c.followers()[:tc.down]...)

			tc.inject(c.network, old, c.followers()[:tc.blocked]...)
			c.writeLarge(old, tc.bytes)

			c.t.Log(c.mustWrite(tc.limit, "after an entry was lost"))
			c.checkStable()
			const message = "leader cannot commit; suspending heartbeats so that another node can become leader"
			if got := len(c.logged(message)); got != 1 {
				c.t.Errorf("%s logged %d messages about giving up leadership, want 1", nodeName(old), got)
			}
		})
	}
}

// In these cases commits stall or a follower receives no entries, but changing the leader would not
// fix the problem.
func TestLeaderIsKeptIfFailoverWouldNotHelp(t *testing.T) {
	t.Parallel()
	for name, inject := range map[string]func(c *cluster, leader int, followers []int){
		"one follower gets no entries": func(c *cluster, leader int, followers []int) {
			c.dropLarge(leader, followers[0])
		},
		"one follower gets no entries and the other is down": func(c *cluster, leader int, followers []int) {
			c.dropLarge(leader, followers[0])
			c.kill(followers[1])
		},
		"both followers have hung disks": func(c *cluster, _ int, followers []int) {
			for _, i := range followers {
				c.hosts[i].diskHung.Store(true)
			}
		},
		"bandwidth is low": func(c *cluster, _ int, _ []int) { c.setConditions(conditions{mbit: 0.25}) },
	} {
		for _, bytes := range []int{4000, 500_000} {
			run(t, fmt.Sprintf("%s/bytes=%d", name, bytes), options{}, func(c *cluster) {
				leader := c.leader()
				term := c.term()

				inject(c, leader, c.followers())
				c.writeLarge(leader, bytes)
				time.Sleep(5 * stallTimeout)

				c.checkLeader(leader, term)
			})
		}
	}
}
