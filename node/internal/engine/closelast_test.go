package engine_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// The last running node does not wait for a node that was stopped earlier and has missed a write.
func TestLastNodeStopsAtOnce(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s, func(cfg *engine.Config) { cfg.ElectionTimeout = harness.Patience }) // otherwise, it would wait for twice this time
	l := c.leader()
	rest := c.others(l)
	c.stop(rest[0])
	c.put(l, "a", "v")
	harness.Eventually(t, "the leader to notice that the node is down", func() error { return c.nodes[l].CheckUnreachable(c.configs[rest[0]].ID) })
	c.stop(rest[1])
	closed := make(chan struct{})
	go func() { defer close(closed); c.stop(l) }()
	select {
	case <-closed:
	case <-time.After(harness.Patience):
		t.Fatal("Close still waits")
	}
}

// Nodes that are stopped together do not wait for each other to become the leader, even if one of
// them has begun to take over leadership.
func TestStopOfAllNodesWaitsForNoLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, timeouts10s, func(cfg *engine.Config) { cfg.ElectionTimeout = harness.Patience }) // otherwise, it would wait for several times this time
	l := c.leader()
	next := c.nodes[c.others(l)[0]]
	defer next.HangLog()() // the node cannot store its vote for itself, and so does not win
	leader := c.servers[l]
	c.nodes[l], c.servers[l] = nil, nil
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		// If an append is on its way to the node that hangs, raft stops too late, which is an error.
		_ = leader.Close()
	}()
	harness.Eventually(t, "the other node to ask for votes", func() error {
		if r := next.Report(); r.Role != healthcheck.RoleCandidate {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	next.Drain()
	select {
	case <-closed:
	case <-time.After(harness.Patience):
		t.Fatal("Close still waits")
	}
}

// A leader does not transfer leadership to a node that is stopping too.
func TestStoppingNodeTakesNoLeadership(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	stops, stays := c.nodes[c.others(l)[0]], c.nodes[c.others(l)[1]]
	stops.Drain()
	c.stop(l)
	if r := stays.Report(); r.Role != healthcheck.RoleLeader {
		t.Errorf("report of the node that does not drain: got %+v, want the leader's role", r)
	}
}
