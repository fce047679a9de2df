package main

import (
	"fmt"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
)

// dengine is a running dengine cluster.
type dengine struct {
	*harness.Cluster
	leader   *harness.Process
	follower *harness.Process // nil in a single-node cluster
}

// startDengine starts a cluster and populates it with benchmark.Keys.
func startDengine(t harness.T, o harness.Options) *dengine {
	t.Helper()
	d := &dengine{Cluster: harness.Start(t, o)}
	d.findLeader()
	d.fill(len(benchmark.Keys), benchmark.Value, func(i int) string { return benchmark.Keys[i] })
	return d
}

func (d *dengine) findLeader() {
	d.leader = d.Leader()
	if f := d.Followers(); len(f) > 0 {
		d.follower = f[0]
	}
}

// fill writes n keys and waits for them to reach every node.
func (d *dengine) fill(n int, value string, key func(i int) string) {
	d.T.Helper()
	if err := benchmark.Fill(d.leader.HTTP, n, value, key); err != nil {
		d.T.Fatal(err)
	}
	for _, p := range d.Nodes {
		d.WaitCaughtUp(p)
	}
}

func (d *dengine) pids() []int { return pids(d.Nodes) }

func (d *dengine) checkLeader(harness.T) error {
	before := d.leader
	if d.findLeader(); d.leader != before {
		return fmt.Errorf("dengine's leader changed from %s to %s", before.Name, d.leader.Name)
	}
	return nil
}

// withBalancer wraps a cluster so that the balancer's resource usage is also counted.
type withBalancer struct{ *dengine }

func (b withBalancer) pids() []int { return append(b.dengine.pids(), b.LB.PID()) }

func pids(all []*harness.Process) (out []int) {
	for _, p := range all {
		out = append(out, p.PID())
	}
	return out
}

func addresses(all []*harness.Process) (out []string) {
	for _, p := range all {
		out = append(out, p.HTTP)
	}
	return out
}
