package nodetest

import (
	"slices"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/node"
)

// CutOff separates the named node, such as "n2" or the value of a response's Dengine-Node header, from
// the other nodes until heal is called. The balancer can still reach it. Use it to test that a stream
// on that node ends, and that its client catches up on another.
//
// CutOff and heal must be called from the test's goroutine. heal reconnects every node that has been
// cut off, and returns once all are serving again.
func (c *Cluster) CutOff(name string) (heal func()) {
	c.t.Helper()
	if !slices.ContainsFunc(c.configs[:], func(cfg node.Config) bool { return cfg.ID == name }) {
		c.t.Fatalf("there is no node %q; want n1, n2 or n3", name)
	}

	for _, other := range c.configs {
		c.cut = slices.Concat(c.cut, relay.Both(name, other.ID))
	}
	c.network.SetFaults(c.cut, nil)

	return func() {
		c.t.Helper()
		c.reconnect()
		c.waitUntilReady()
	}
}

func (c *Cluster) reconnect() {
	c.cut = nil
	c.network.SetFaults(nil, nil)
}
