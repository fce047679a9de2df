package nemesis

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
)

// cutTwoWay cuts the leader or a follower off from the other nodes, and sometimes from the balancer too: a node that
// the balancer still reaches could return outdated data. Of five nodes, it may cut off two that still have a connection
// to each other.
func cutTwoWay(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.sides(r)
	ways := 4
	if c.minority() > 1 {
		ways = 6
	}
	way := r.deal(ways)
	victim := leader.Name
	if way%2 == 1 {
		victim = followers[r.IntN(len(followers))]
	}
	if way < 2 {
		return ledBy(leader, "cut "+victim+" off from all"), c.Net.Sever(c.Net.Around(victim)...)
	}
	group, others := []string{victim}, c.others(victim)
	if way >= 4 {
		r.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
		n := c.minority() - 1
		group, others = append(group, others[:n]...), others[n:]
	}
	return ledBy(leader, "cut "+strings.Join(group, "+")+" off from the other nodes"), c.sever(group, others)
}

// ledBy adds the name of the leader to the description of a fault.
func ledBy(leader *harness.Process, what string) string {
	return fmt.Sprintf("%s (leader %s)", what, leader.Name)
}

// cutLeader cuts the leader off from the other nodes, but not from clients.
func cutLeader(c *Cluster, r *Random) (string, func()) {
	leader := c.leader(r)
	return "cut " + leader.Name + ", which led, off from the other nodes", c.sever([]string{leader.Name}, c.others(leader.Name))
}

// cutRing cuts all connections except those between neighbours in a ring.
func cutRing(c *Cluster, r *Random) (string, func()) {
	ring := c.others("")
	r.Shuffle(len(ring), func(i, j int) { ring[i], ring[j] = ring[j], ring[i] })
	return "cut all connections except those in the ring " + strings.Join(ring, "-"), c.Net.Sever(acrossRing(ring)...)
}

// acrossRing returns the links between nodes that are not neighbours in a ring. Of five nodes, each reaches a majority,
// and no two the same. In a ring of three, all are neighbours, so acrossRing returns the link between the first and the
// last.
func acrossRing(ring []string) []relay.Link {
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

// cutOneWay drops data in one direction, and delivers it in the other.
func cutOneWay(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.sides(r)
	one, led := followers[r.IntN(len(followers)):][:1], []string{leader.Name}
	ways := []struct{ from, to []string }{
		{led, one},
		{one, led},
		{led, followers},
		{followers, led},
		{led, []string{relay.Clients}},
		{[]string{relay.Clients}, led},
	}
	way := ways[r.deal(len(ways))]
	return ledBy(leader, "cut "+strings.Join(way.from, "+")+" to "+strings.Join(way.to, "+")), c.Net.Sever(links(way.from, way.to)...)
}

// blockDials prevents a follower from connecting to the leader. The leader can still connect to the follower.
func blockDials(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.sides(r)
	one := followers[r.IntN(len(followers))]
	return ledBy(leader, "kept "+one+" from connecting to the leader"), c.Net.Sever(relay.Link{From: relay.Dialled(one), To: leader.Name})
}

// cutBalancer cuts the balancer, and other users of the relays, off from the leader, from all followers, or from some.
// It blocks requests, health checks, or both.
func cutBalancer(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.sides(r)
	victims := [][]string{{leader.Name}, followers, followers[:1+r.IntN(len(followers))]}[r.deal(3)]
	callers := [][]string{{relay.Clients, relay.Probers}, {relay.Clients}, {relay.Probers}}[r.IntN(3)]
	what := fmt.Sprintf("cut %s off from %s", strings.Join(callers, "+"), strings.Join(victims, "+"))
	return ledBy(leader, what), c.sever(callers, victims)
}

// slow delays the connections of a node, or of all nodes.
func slow(c *Cluster, r *Random) (string, func()) {
	some, whose := c.someLinks(r)
	by := r.between(5*ms, 200*ms).Round(ms)
	return fmt.Sprintf("delayed %s by %v", whose, by), c.Net.Slow(by, some...)
}

// lossy makes connections stall or break sometimes.
func lossy(c *Cluster, r *Random) (string, func()) {
	some, whose := c.someLinks(r)
	return "made " + whose + " lossy", c.Net.Lossy(some...)
}

// reset breaks all connections of a follower again and again, while the leader stays. They are also
// delayed a little, so that writes are in flight which the follower has forwarded.
func reset(c *Cluster, r *Random) (string, func()) {
	leader, followers := c.sides(r)
	victim := followers[r.IntN(len(followers))]
	hurry := c.Net.Slow(5*ms, bothWays([]string{victim}, c.others(victim))...)
	every := time.NewTicker(r.between(80*ms, 200*ms))
	healed := make(chan struct{})
	var resetting sync.WaitGroup
	resetting.Go(func() {
		for {
			select {
			case <-healed:
				return
			case <-every.C:
				rejoin := c.Net.Isolate(victim)
				rejoin() // resets the connections
			}
		}
	})
	return ledBy(leader, "reset the connections of "+victim+" again and again"), func() {
		close(healed)
		resetting.Wait()
		hurry()
	}
}

// someLinks returns the links between the other nodes and the leader, any node, or all nodes.
func (c *Cluster) someLinks(r *Random) (some []relay.Link, whose string) {
	var victims []string
	switch r.deal(3) {
	case 0:
		victims = []string{c.leader(r).Name}
	case 1:
		victims = []string{c.any(r).Name}
	default:
		victims = c.others("")
	}
	for _, v := range victims {
		some = append(some, bothWays([]string{v}, c.others(v))...)
	}
	return some, "the links of " + strings.Join(victims, "+")
}

// sides returns the leader and the names of all other nodes.
func (c *Cluster) sides(r *Random) (leader *harness.Process, followers []string) {
	leader = c.leader(r)
	return leader, c.others(leader.Name)
}

// sever cuts everything between two groups.
func (c *Cluster) sever(ones, others []string) (heal func()) {
	return c.Net.Sever(bothWays(ones, others)...)
}

// links returns the links from each node in from to each in to.
func links(from, to []string) (out []relay.Link) {
	for _, f := range from {
		for _, t := range to {
			out = append(out, relay.Link{From: f, To: t})
		}
	}
	return out
}

// bothWays returns the links between two groups, in both directions.
func bothWays(ones, others []string) []relay.Link {
	return append(links(ones, others), links(others, ones)...)
}
