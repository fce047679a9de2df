package engine_test

import (
	"fmt"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// electionOrder returns two nodes with equal logs in the order in which they call an election: the
// one with the smaller member id first.
func (c *cluster) electionOrder(a, b int) (first, second int) {
	c.t.Helper()
	ids := make(map[string]string)
	for _, m := range c.role(a, "").Members {
		ids[m.ID] = m.Member
	}
	if ids[c.configs[a].ID] < ids[c.configs[b].ID] {
		return a, b
	}
	return b, a
}

// A node that has led keeps connections in raft's pool. If a peer restarts, these connections are
// broken, but the node must still get the peer's vote.
func TestVoteOverAnEndedConnection(t *testing.T) {
	t.Parallel()
	c, relays, _ := watched(t, 3, timeouts2s)
	former, other := c.electionOrder(0, 2)
	c.makeLeader(former)
	c.makeLeader(1)
	c.stop(other)
	c.start(other)
	harness.Eventually(t, "both followers to be connected to the leader", func() error {
		if c.leader() != 1 || !c.nodes[0].IsWatching() || !c.nodes[2].IsWatching() {
			return fmt.Errorf("not yet")
		}
		return nil
	})
	c.sameState()
	term := c.nodes[1].Report().Term
	c.simulateCrash(relays, 1)
	harness.Eventually(t, "the former leader to win the first election", func() error {
		if r := c.nodes[former].Report(); !r.Primary || r.Term != term+1 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}
