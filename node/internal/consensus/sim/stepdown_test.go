package sim

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
)

// stallTimeout is how long the port waits for a connection on which nothing moves.
const stallTimeout = 10 * time.Second

// resetAtLarge resets each connection that carries a large packet from one host to others.
func (n *network) resetAtLarge(from int, to ...int) {
	n.listen(func(way route, data []byte) {
		if way.from != from || !slices.Contains(to, way.to) || len(data) <= mtu {
			return
		}
		time.AfterFunc(0, func() { // before the packet arrives
			n.mu.Lock()
			defer n.mu.Unlock()
			for _, c := range n.conns {
				if c.other.route != way || !slices.ContainsFunc(c.incoming, isLarge) {
					continue
				}
				for _, end := range []*conn{c, c.other} {
					end.incoming = []segment{{}}
					end.wake()
				}
			}
		})
	})
}

// writeLarge sends a value to a node, and does not wait for the outcome.
func (c *cluster) writeLarge(host, bytes int) {
	n := c.node(host)
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_, _ = n.Do(ctx, engine.Write{Key: []byte("large"), Value: make([]byte, bytes)})
}

// The leader's heartbeats arrive, but one of its entries does not, and so no later one does.
func TestLeaderWhoseEntriesAreLostGivesWay(t *testing.T) {
	t.Parallel()
	for title, s := range map[string]struct {
		nodes, down, blocked, bytes int
		strike                      func(n *network, from int, to ...int)
		limit                       time.Duration
	}{
		"wrong MTU":                   {3, 0, 2, 4000, (*network).dropLarge, stallTimeout + 3*time.Second},
		"wrong MTU and a large entry": {3, 0, 2, 200_000, (*network).dropLarge, stallTimeout + 10*time.Second},
		"a firewall resets":           {3, 0, 2, 4000, (*network).resetAtLarge, stallTimeout + 5*time.Second},
		"one voter gets the entries":  {5, 0, 3, 4000, (*network).dropLarge, stallTimeout + 3*time.Second},
		"and another one is down":     {5, 1, 2, 4000, (*network).dropLarge, stallTimeout + 3*time.Second},
	} {
		run(t, title, setup{nodes: s.nodes, slow: lan}, func(c *cluster) {
			old := c.leader()
			c.kill(c.followers()[:s.down]...)
			s.strike(c.network, old, c.followers()[:s.blocked]...)
			c.writeLarge(old, s.bytes)
			c.t.Log(c.mustWrite(s.limit, "after the loss of an entry"))
			c.keepsWriting()
			if got := len(c.logged("leader cannot commit; suspending heartbeats so that another node can become leader")); got != 1 {
				c.t.Errorf("%s has logged %d times that it gives way, want once", name(old), got)
			}
		})
	}
}

// Nothing is committed for a long time, or one follower gets no entries. But another leader would not help.
func TestLeaderStaysIfAnotherWouldNotHelp(t *testing.T) {
	t.Parallel()
	for title, strike := range map[string]func(c *cluster, leader int, followers []int){
		"one follower gets no entries": func(c *cluster, leader int, followers []int) {
			c.dropLarge(leader, followers[0])
		},
		"the other one is down": func(c *cluster, leader int, followers []int) {
			c.dropLarge(leader, followers[0])
			c.kill(followers[1])
		},
		"the disks of the followers hang": func(c *cluster, _ int, followers []int) {
			for _, i := range followers {
				c.hosts[i].isHung.Store(true)
			}
		},
		"the link is thin": func(c *cluster, _ int, _ []int) { c.set(conditions{mbit: 0.25}) },
	} {
		for _, bytes := range []int{4000, 500_000} {
			run(t, fmt.Sprintf("%s/bytes=%d", title, bytes), setup{}, func(c *cluster) {
				leader := c.leader()
				term := c.term()
				strike(c, leader, c.followers())
				c.writeLarge(leader, bytes)
				time.Sleep(5 * stallTimeout)
				c.checkLeader(leader, term)
			})
		}
	}
}
