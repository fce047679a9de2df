package sim

// The faults in this file only affect connections that one host initiates to another. Connections
// initiated by the other host continue to carry data in both directions.

// A firewallRule determines what happens to new connections. The zero value allows them.
type rule int

const (
	refuses rule = iota + 1 // as if nothing were listening on the port
	drops
)

// refuse makes dials from one host to the others fail with ECONNREFUSED until heal is called.
func (n *network) refuse(from int, to ...int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, host := range to {
		n.firewall[route{from, host}] = refuses
	}
}

// block drops all packets on connections initiated by one host to another. Calling heal allows new
// connections but does not revive existing ones.
func (n *network) block(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.firewall[route{from, to}] = drops
	for _, c := range n.endsOf(route{from, to}) {
		c.isForgotten = true
	}
}

// resetFrom resets the connections initiated by one host to another.
func (n *network) resetFrom(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.endsOf(route{from, to}) {
		c.incoming = []segment{{}}
		c.wake()
	}
}

// blackholeBusy drops all further packets on the connections from one host to another that
// currently have data in flight. Idle connections are unaffected.
func (n *network) forgetBusy(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.endsOf(route{from, to}) {
		if c.unread > 0 {
			c.isForgotten = true
		}
	}
}

// connsOn returns both ends of every connection that was dialled along r. n.mu must be held.
func (n *network) endsOf(way route) (ends []*conn) {
	for _, c := range n.conns {
		if c.isDialled && c.route == way {
			ends = append(ends, c, c.other)
		}
	}
	return ends
}

// fakeCrash makes a node and its peers appear crashed to each other until heal is called. A leader
// won't notice that it has been replaced until its heartbeat timeout expires.
func (c *cluster) feignCrash(host int) {
	c.note("fake a crash of %s", name(host))
	for _, other := range without(c.everyHost(), host) {
		c.refuse(host, other)
		c.refuse(other, host)
	}
	c.reset(host)
}
