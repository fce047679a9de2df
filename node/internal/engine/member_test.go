package engine_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// wipe stops a node and deletes its data directory.
func (c *cluster) wipe(i int) {
	c.t.Helper()
	c.stop(i)
	if err := os.RemoveAll(c.configs[i].DataDir); err != nil {
		c.t.Fatal(err)
	}
}

// remove removes member i through the node at.
func (c *cluster) remove(i, at int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), harness.Patience)
	defer cancel()
	if err := c.nodes[at].RemoveMember(ctx, c.configs[i].ID); err != nil {
		c.t.Fatal(err)
	}
}

// waitForMember waits until all running nodes list node i as a voter or as a learner, and the node
// is ready.
func (c *cluster) waitForMember(i int, voter bool) {
	c.t.Helper()
	harness.Eventually(c.t, fmt.Sprintf("%s to be a voter (%t)", c.configs[i].ID, voter), func() error {
		for j, n := range c.nodes {
			if n == nil {
				continue
			}
			found := false
			for _, m := range c.role(j, "").Members {
				found = found || m.ID == c.configs[i].ID && m.Voter == voter
			}
			if r := c.role(i, ""); !found || !r.Ready {
				return fmt.Errorf("%s lists other members, or %s is not ready: %+v", c.configs[j].ID, c.configs[i].ID, r)
			}
		}
		return nil
	})
}

// A learner that has the log but applies too little of it stays a learner.
func TestPromotionWaitsForCatchingUp(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	slow := c.others(l)[0]
	release := c.nodes[slow].HoldApply()
	defer release()
	if err := c.nodes[l].Demote(c.configs[slow].ID); err != nil {
		t.Fatal(err)
	}
	for k := range 10 {
		c.put(l, fmt.Sprint("k", k), "v")
	}
	voter := func(i int) bool {
		for _, m := range c.role(l, "").Members {
			if m.ID == c.configs[i].ID {
				return m.Voter
			}
		}
		return false
	}
	never(t, time.Second, "a learner that has not caught up was promoted", func() bool { return voter(slow) })
	release()
	harness.Eventually(t, "the learner to be promoted", func() error {
		if !voter(slow) {
			return errors.New("not yet")
		}
		return nil
	})
}
