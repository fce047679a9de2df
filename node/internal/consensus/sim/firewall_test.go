package sim

// The faults in this file only affect connections that one host initiates to another. Connections
// initiated by the other host continue to carry data in both directions.

// A firewallRule determines what happens to new connections. The zero value allows them.
type firewallRule int

const (
	ruleRefuse firewallRule = iota + 1 // as if nothing were listening on the port
	ruleDrop
)

// refuse makes dials from one host to the others fail with ECONNREFUSED until heal is called.
func (n *network) refuse(from int, to ...int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, host := range to {
		n.firewall[route{from, host}] = ruleRefuse
	}
}

// block drops all packets on connections initiated by one host to another. Calling heal allows new
// connections but does not revive existing ones.
func (n *network) block(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.firewall[route{from, to}] = ruleDrop
	for _, c := range n.connsOn(route{from, to}) {
		c.blackholed = true
	}
}

// resetFrom resets the connections initiated by one host to another.
func (n *network) resetFrom(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.connsOn(route{from, to}) {
		c.incoming = []segment{{}}
		c.wake()
	}
}

// blackholeBusy drops all further packets on the connections from one host to another that
// currently have data in flight. Idle connections are unaffected.
func (n *network) blackholeBusy(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.connsOn(route{from, to}) {
		if c.unread > 0 {
			c.blackholed = true
		}
	}
}

// connsOn returns both ends of every connection that was dialled along r. n.mu must be held.
func (n *network) connsOn(r route) (ends []*conn) {
	for _, c := range n.conns {
		if c.outbound && c.route == r {
			ends = append(ends, c, c.peer)
		}
	}
	return ends
}

// fakeCrash makes a node and its peers appear crashed to each other until heal is called. A leader
// won't notice that it has been replaced until its heartbeat timeout expires.
func (c *cluster) fakeCrash(host int) {
	c.logf("fake a crash of %s", nodeName(host))
	for _, other := range without(c.allHosts(), host) {
		c.refuse(host, other)
		c.refuse(other, host)
	}
	c.reset(host)
}
