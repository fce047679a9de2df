package sim

// The faults in this file concern the connections that one host opens to another one. Those that the
// other host opens still work, in both directions.

// rule is what a firewall does with a new connection. The zero value lets it pass.
type rule int

const (
	refuses rule = iota + 1 // as a host does without a process on the port
	drops
)

// refuse refuses the new connections from one host to others, until heal is called.
func (n *network) refuse(from int, to ...int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, host := range to {
		n.firewall[route{from, host}] = refuses
	}
}

// block drops the packets of the connections from one host to another one. After heal, new
// connections work.
func (n *network) block(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.firewall[route{from, to}] = drops
	for _, c := range n.endsOf(route{from, to}) {
		c.isForgotten = true
	}
}

// resetFrom closes the connections from one host to another one.
func (n *network) resetFrom(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.endsOf(route{from, to}) {
		c.incoming = []segment{{}}
		c.wake()
	}
}

// forgetBusy drops all further packets of those connections from one host to another one that have data
// on its way. The other connections still work.
func (n *network) forgetBusy(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.endsOf(route{from, to}) {
		if c.unread > 0 {
			c.isForgotten = true
		}
	}
}

// endsOf returns both ends of the connections that were opened on a route. The caller holds the lock.
func (n *network) endsOf(way route) (ends []*conn) {
	for _, c := range n.conns {
		if c.isDialled && c.route == way {
			ends = append(ends, c, c.other)
		}
	}
	return ends
}

// feignCrash makes a node look crashed to the others, and them to it, until heal is called. If the
// node leads, it believes so until its heartbeat timeout.
func (c *cluster) feignCrash(host int) {
	c.note("%s seems to crash", name(host))
	for _, other := range without(c.everyHost(), host) {
		c.refuse(host, other)
		c.refuse(other, host)
	}
	c.reset(host)
}
