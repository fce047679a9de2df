package cluster

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/report"
)

// A fault describes the network problems injected for one node.
type fault struct {
	partitioned bool
	delay       time.Duration // latency added to each round trip
}

// faults maps node names to their injected faults. Partitioned nodes can still reach each other,
// while the balancer and all clients are on the other side of the partition.
type faults map[string]fault

// links translates the faults into the node-to-node and client-to-node links that must be cut or
// delayed.
func (f faults) links(nodes []string) (cut []relay.Link, slow map[relay.Link]time.Duration) {
	slow = make(map[relay.Link]time.Duration)
	all := append(slices.Clone(nodes), relay.Clients, relay.Probers)
	for i, a := range nodes {
		for _, b := range all[i+1:] {
			if f[a].partitioned != f[b].partitioned {
				cut = append(cut, relay.Both(a, b)...)
			}
			if delay := f[a].delay + f[b].delay; delay > 0 {
				for _, direction := range relay.Both(a, b) {
					slow[direction] = delay / 2
				}
			}
		}
	}
	return cut, slow
}

// addRelays puts relays in front of a new node's Raft and HTTP ports if faults are enabled.
func (c *Cluster) addRelays(n plan.Node) {
	if n.Listen == n.Advertised {
		return
	}
	c.relays.Add(n.Name, "", n.Advertised.Raft, n.Listen.Raft)
	c.relays.Add(n.Name, relay.Clients, n.Advertised.HTTP, n.Listen.HTTP)
}

func (c *Cluster) fault(node string) fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.faults[node]
}

// changeNetwork applies the partition, slow or heal action to target, a comma-separated list of
// nodes.
func (c *Cluster) changeNetwork(cause, action, target string, delay time.Duration) (string, error) {
	p, _ := c.snapshot()
	if !p.Faults {
		return "", reject("no_relays", "%s requires relays in front of the nodes; stop this cluster and start one with --faults", action)
	}
	names, err := c.resolveNodes(action, target, p)
	if err != nil {
		return "", err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range names {
		defer c.monitor.SetCause(name, cause)()
		f := c.faults[name]
		switch action {
		case "partition":
			if !f.partitioned {
				defer c.monitor.SetReachability(name, report.EventPartition) // timed from when the relays cut it off
			}
			f.partitioned = true
		case "slow":
			f.delay = delay
		default:
			if f.partitioned {
				c.monitor.SetReachability(name, report.EventHeal)
			}
			f = fault{}
		}
		c.faults[name] = f
	}
	c.relays.SetFaults(c.faults.links(p.Names()))

	if action == "heal" {
		return "the network of " + joinWords(names) + " has no faults", nil
	}
	undo := "\nundo this with: " + c.cfg.Command + " heal"
	if action == "slow" {
		effect := fmt.Sprintf("each round trip to %s takes %v longer", joinWords(names), delay)
		c.cfg.Emit(report.Event{Time: time.Now(), Kind: report.EventSlow, Message: cause + ": " + effect})
		return effect + undo, nil
	}
	return c.faults.describe(p) + undo, nil
}

// describe explains to the user which processes are on each side of the partition.
func (f faults) describe(p plan.Plan) string {
	var partitioned, others, addresses []string
	for _, n := range p.Nodes {
		if f[n.Name].partitioned {
			partitioned = append(partitioned, n.Name)
			addresses = append(addresses, n.Listen.HTTP)
		} else {
			others = append(others, n.Name)
		}
	}
	if p.Balancer != nil {
		others = append(others, "the balancer")
	}

	verb := " is"
	if len(partitioned) > 1 {
		verb = " can reach each other but are"
	}
	return fmt.Sprintf("%s%s cut off from %s\nto connect from that side, use %s",
		joinWords(partitioned), verb, joinWords(append(others, "all clients")), joinWords(addresses))
}

// resolveNodes expands target into a list of node names.
func (c *Cluster) resolveNodes(action, target string, p plan.Plan) ([]string, error) {
	if action == "heal" && target == control.DefaultTarget {
		return p.Names(), nil
	}

	var out []string
	for name := range strings.SplitSeq(target, ",") {
		ch, err := c.resolve(action, name)
		if err != nil {
			return nil, err
		}
		if ch.Name == plan.BalancerName {
			return nil, reject("no_node", "%s is the balancer; specify the nodes that it should not be able to reach", ch.Name)
		}
		out = append(out, ch.Name)
	}
	return out, nil
}

// joinWords joins words with commas and "and".
func joinWords(words []string) string {
	last := len(words) - 1
	if last < 1 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:last], ", ") + " and " + words[last]
}
