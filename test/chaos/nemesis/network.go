package nemesis

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/netfault"
)

// cutTwoWay partitions the leader or a follower from the other nodes. It only sometimes cuts off
// the balancer too, since a node that is still reachable could serve stale data. In a five-node
// cluster, it may instead partition two nodes together.
func cutTwoWay(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.roles(r)
	variants := 4
	if c.maxFailures() > 1 {
		variants = 6
	}
	variant := r.deal(variants)

	victim := leader.Name
	if variant%2 == 1 {
		victim = followers[r.IntN(len(followers))]
	}
	if variant < 2 {
		return withLeader(leader, "cut "+victim+" off from all"), c.Net.Sever(c.Net.NodeLinks(victim)...)
	}

	group, others := []string{victim}, c.namesExcept(victim)
	if variant >= 4 {
		r.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
		n := c.maxFailures() - 1
		group, others = append(group, others[:n]...), others[n:]
	}
	return withLeader(leader, "cut "+strings.Join(group, "+")+" off from the other nodes"), c.sever(group, others)
}

// withLeader appends the leader's name to a fault description.
func withLeader(leader *harness.Process, desc string) string {
	return fmt.Sprintf("%s (leader %s)", desc, leader.Name)
}

// cutLeader partitions the leader from the other nodes, but not from clients.
func cutLeader(c *Cluster, r *Random) (string, func()) {
	leader := c.leader(r)
	return "cut " + leader.Name + " (the leader) off from the other nodes", c.sever([]string{leader.Name}, c.namesExcept(leader.Name))
}

// cutRing arranges the nodes in a ring and cuts all links except those between neighbours.
func cutRing(c *Cluster, r *Random) (string, func()) {
	ring := c.namesExcept("")
	r.Shuffle(len(ring), func(i, j int) { ring[i], ring[j] = ring[j], ring[i] })
	return "cut all connections except those in the ring " + strings.Join(ring, "-"), c.Net.Sever(nonAdjacentLinks(ring)...)
}

// nonAdjacentLinks returns the links between nodes that are not neighbours in ring. With five
// nodes, cutting these leaves each node connected to a different majority. With three, all nodes
// are neighbours, so it returns the link between the first and last instead.
func nonAdjacentLinks(ring []string) []relay.Link {
	last := len(ring) - 1
	if last == 2 {
		return relay.Both(ring[0], ring[last])
	}

	var out []relay.Link
	for i := range ring {
		for j := i + 2; j <= last; j++ {
			if i != 0 || j != last {
				out = append(out, relay.Both(ring[i], ring[j])...)
			}
		}
	}
	return out
}

// cutOneWay creates an asymmetric partition, which drops traffic in only one direction.
func cutOneWay(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.roles(r)
	follower, leaderOnly := followers[r.IntN(len(followers)):][:1], []string{leader.Name}
	variants := []struct{ from, to []string }{
		{leaderOnly, follower},
		{follower, leaderOnly},
		{leaderOnly, followers},
		{followers, leaderOnly},
		{leaderOnly, []string{relay.Clients}},
		{[]string{relay.Clients}, leaderOnly},
	}

	variant := variants[r.deal(len(variants))]
	desc := "cut " + strings.Join(variant.from, "+") + " to " + strings.Join(variant.to, "+")
	return withLeader(leader, desc), c.Net.Sever(links(variant.from, variant.to)...)
}

// blockDials prevents a follower from connecting to the leader. The leader can still connect to the follower.
func blockDials(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.roles(r)
	follower := followers[r.IntN(len(followers))]
	heal := c.Net.Sever(relay.Link{From: netfault.Dialled(follower), To: leader.Name})
	return withLeader(leader, "kept "+follower+" from connecting to the leader"), heal
}

// cutBalancer partitions the balancer and any other relay clients from either the leader or some or
// all of the followers. It blocks requests, health checks or both.
func cutBalancer(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.roles(r)
	victims := [][]string{{leader.Name}, followers, followers[:1+r.IntN(len(followers))]}[r.deal(3)]
	callers := [][]string{{relay.Clients, relay.Probers}, {relay.Clients}, {relay.Probers}}[r.IntN(3)]
	desc := fmt.Sprintf("cut %s off from %s", strings.Join(callers, "+"), strings.Join(victims, "+"))
	return withLeader(leader, desc), c.sever(callers, victims)
}

// slow adds latency to the links of one node or all nodes.
func slow(c *Cluster, r *Random) (string, func()) {
	affected, desc := c.pickLinks(r)
	delay := r.between(5*ms, 200*ms).Round(ms)
	return fmt.Sprintf("delayed %s by %v", desc, delay), c.Net.Slow(delay, affected...)
}

// lossy makes connections occasionally stall or break.
func lossy(c *Cluster, r *Random) (string, func()) {
	affected, desc := c.pickLinks(r)
	return "made " + desc + " lossy", c.Net.Lossy(affected...)
}

// reset repeatedly resets a follower's connections without disturbing the leader. It also adds a
// little latency, so that the resets catch forwarded writes in flight.
func reset(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.roles(r)
	victim := followers[r.IntN(len(followers))]
	removeDelay := c.Net.Slow(5*ms, bothWays([]string{victim}, c.namesExcept(victim))...)

	ticker := time.NewTicker(r.between(80*ms, 200*ms))
	healed := make(chan struct{})
	var resetting sync.WaitGroup
	resetting.Go(func() {
		for {
			select {
			case <-healed:
				return
			case <-ticker.C:
				rejoin := c.Net.Isolate(victim)
				rejoin() // rejoining resets the connections
			}
		}
	})

	return withLeader(leader, "reset the connections of "+victim+" repeatedly"), func() {
		close(healed)
		resetting.Wait()
		removeDelay()
	}
}

// pickLinks returns the peer links of the leader, a random node or all nodes.
func (c *Cluster) pickLinks(r *Random) (affected []relay.Link, desc string) {
	var victims []string
	switch r.deal(3) {
	case 0:
		victims = []string{c.leader(r).Name}
	case 1:
		victims = []string{c.randomMember(r).Name}
	default:
		victims = c.namesExcept("")
	}

	for _, v := range victims {
		affected = append(affected, bothWays([]string{v}, c.namesExcept(v))...)
	}
	return affected, "the links of " + strings.Join(victims, "+")
}

// roles returns the leader and the names of the other members.
func (c *Cluster) roles(r *Random) (leader *harness.Process, followers []string) {
	leader = c.leader(r)
	return leader, c.namesExcept(leader.Name)
}

// sever cuts all links between two groups of nodes.
func (c *Cluster) sever(group, others []string) (heal func()) {
	return c.Net.Sever(bothWays(group, others)...)
}

// links returns a one-way link for every combination of source and destination.
func links(from, to []string) (out []relay.Link) {
	for _, f := range from {
		for _, t := range to {
			out = append(out, relay.Link{From: f, To: t})
		}
	}
	return out
}

// bothWays returns the links between two groups, in both directions.
func bothWays(group, others []string) []relay.Link {
	return append(links(group, others), links(others, group)...)
}
