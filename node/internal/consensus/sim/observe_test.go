package sim

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/prometheus/client_golang/prometheus"
)

const (
	// heartbeatTimeout is the default value of Config.HeartbeatTimeout. raft's own timeouts are at
	// least twice as long.
	heartbeatTimeout = time.Second

	// failoverLimit is the time allowed to replace a crashed leader on a fast network.
	failoverLimit = 100 * ms

	// resumeLimit is the time allowed for writes to resume once a majority is running again. A node
	// without a leader waits 300 ms before requesting an election and then retries every 100 ms.
	resumeLimit = 500 * ms
)

// awaitPrecisely is like await but polls every millisecond.
func (c *cluster) awaitPrecisely(limit time.Duration, what string, cond func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(limit); !cond(); time.Sleep(ms) {
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out after %v waiting for %s", limit, what)
		}
	}
}

// inBackground runs f in a new goroutine and waits for it to return or block. f's result is sent on
// the returned channel.
func inBackground(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	synctest.Wait()
	return result
}

// awaitResult returns the result of an inBackground call, failing the test if it takes longer than
// limit.
func (c *cluster) awaitResult(limit time.Duration, what string, result <-chan error) error {
	c.t.Helper()
	select {
	case err := <-result:
		return err
	case <-time.After(limit):
		c.t.Fatalf("%s did not finish within %v", what, limit)
		return nil
	}
}

// writeAsLeader makes a single attempt at a write without forwarding it, as if the request came
// from a balancer.
func writeAsLeader(n *engine.Node, w engine.Write) error {
	b := n.NewBatch()
	if err := b.Add(w); err != nil {
		return err
	}
	return b.Do(context.Background())[0].Err
}

var (
	linearizable = engine.ReadOptions{Level: engine.Linearizable}
	eventual     = engine.ReadOptions{Level: engine.Eventual}
)

// get reads key from the node on host.
func (c *cluster) get(host int, key string, opts engine.ReadOptions) (string, error) {
	got, err := c.node(host).Get(context.Background(), []byte(key), opts)
	return string(got.Value), err
}

// mustRead reads key from host and fails the test immediately if the value is not want.
func (c *cluster) mustRead(host int, key string, opts engine.ReadOptions, want string) {
	c.t.Helper()
	got, err := c.get(host, key, opts)
	if err != nil {
		c.t.Fatalf("Get(%q) on %s: %v", key, nodeName(host), err)
	}
	if got != want {
		c.t.Fatalf("Get(%q) on %s = %q, want %q", key, nodeName(host), got, want)
	}
}

// counter returns the sum of the named counter across the given hosts.
func (c *cluster) counter(metric string, hosts ...int) (sum int) {
	for _, i := range hosts {
		registry := prometheus.NewRegistry()
		registry.MustRegister(c.node(i))
		families, err := registry.Gather()
		c.must(err)

		found := false
		for _, f := range families {
			if f.GetName() == metric {
				found = true
				sum += int(f.GetMetric()[0].GetCounter().GetValue())
			}
		}
		if !found {
			c.t.Fatalf("%s has no metric %s", nodeName(i), metric)
		}
	}
	return sum
}

// logged returns the fields of every log line with the given message.
func (c *cluster) logged(message string) (lines []map[string]any) {
	for line := range strings.Lines(c.logs.String()) {
		if _, text, ok := strings.Cut(line, "\t"+message+"\t"); ok {
			var fields map[string]any
			c.must(json.Unmarshal([]byte(text), &fields))
			lines = append(lines, fields)
		}
	}
	return lines
}

// checkLeader checks that host is the primary in the given term and that no node has a later term.
func (c *cluster) checkLeader(host int, term uint64) {
	c.t.Helper()
	r := c.node(host).Group.Report()
	if !r.Primary {
		c.t.Errorf("%s is not the primary (role %s, reason %q)", nodeName(host), r.Role, r.Reason)
	}
	if r.Term != term {
		c.t.Errorf("term on %s = %d, want %d", nodeName(host), r.Term, term)
	}
	if got := c.term(); got != term {
		c.t.Errorf("highest term in the cluster = %d, want %d", got, term)
	}
}

// settle waits until all running nodes are ready and have the same state.
func (c *cluster) settle(limit time.Duration) {
	c.t.Helper()
	start := time.Now()
	c.await(limit, "all nodes to be ready", func() bool {
		return !slices.ContainsFunc(c.running(), func(i int) bool { return !c.node(i).Group.Report().Ready })
	})
	c.awaitEqualStates(limit - time.Since(start))
}

// rankedFollowers returns the followers in order of election priority, assuming that their logs are
// equal.
func (c *cluster) rankedFollowers() []int {
	return slices.SortedFunc(slices.Values(c.followers()), func(a, b int) int {
		return cmp.Compare(c.node(a).Group.Report().Member, c.node(b).Group.Report().Member)
	})
}

// makeLeader transfers leadership to host and waits for the cluster to settle.
func (c *cluster) makeLeader(host int) {
	c.t.Helper()
	if leader := c.leader(); leader != host {
		c.must(c.node(leader).Group.TransferLeadership(context.Background(), nodeName(host)))
	}
	c.settle(heartbeatTimeout)
}

// addLearner starts a permanent learner on the spare host, waits for it to be ready and returns the
// host.
func (c *cluster) addLearner() int {
	c.t.Helper()
	learner := c.spareHost()
	c.hosts[learner].config.Learner = true
	c.start(learner)
	c.await(slowLimit, "the learner to be ready", func() bool { return c.node(learner).Group.Report().Ready })
	return learner
}
