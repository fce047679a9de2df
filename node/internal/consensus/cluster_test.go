package consensus_test

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// cluster extends clustertest.Cluster with helpers for this package's tests.
type cluster struct{ *clustertest.Cluster }

func newCluster(t *testing.T, n int, tune ...func(*engine.Config)) *cluster {
	t.Helper()
	return &cluster{clustertest.New(t, n, tune...)}
}

func startCluster(t *testing.T, n int, tune ...func(*engine.Config)) *cluster {
	t.Helper()
	return &cluster{clustertest.Start(t, n, tune...)}
}

// makeLeader makes a node the leader without waiting for timeouts.
func (c *cluster) makeLeader(leader int) {
	c.T.Helper()
	// Let the node catch up first. With a shorter log, it would depose the leader only to lose the
	// election to a third node.
	harness.Eventually(c.T, c.Configs[leader].ID+" to catch up with the leader", func() error {
		for _, i := range c.Others(leader) {
			if n := c.Nodes[i]; n.Group.Report().Primary && n.Group.LastIndex() > c.Nodes[leader].Group.LastIndex() {
				return fmt.Errorf("%s has a longer log", c.Configs[i].ID)
			}
		}
		return nil
	})

	c.elect(leader)
	c.Leader()
}

// elect makes a node the leader without waiting for the other nodes to find out.
func (c *cluster) elect(leader int) {
	c.T.Helper()
	var asked time.Time
	harness.Eventually(c.T, c.Configs[leader].ID+" to become leader", func() error {
		r := c.Nodes[leader].Group.Report()
		if r.Primary {
			return nil
		}

		// Retry slowly, or we could interrupt our own election on a busy machine.
		if r.Role != healthcheck.RoleStarting && r.Role != healthcheck.RoleLeader && time.Since(asked) > 3*time.Second {
			asked = time.Now()
			c.Nodes[leader].Group.TimeoutNow()
		}
		return fmt.Errorf("not primary yet: %+v", r)
	})
}

// wipe stops a node and deletes its data directory.
func (c *cluster) wipe(i int) {
	c.T.Helper()
	c.Stop(i)
	if err := os.RemoveAll(c.Configs[i].DataDir); err != nil {
		c.T.Fatal(err)
	}
}

// remove removes member i, sending the request to node via.
func (c *cluster) remove(i, at int) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), harness.Patience)
	defer cancel()
	if err := c.Nodes[at].Group.RemoveMember(ctx, c.Configs[i].ID); err != nil {
		c.T.Fatal(err)
	}
}

// waitForMember waits until node i is ready and every running node lists it with the given voter
// status.
func (c *cluster) waitForMember(i int, voter bool) {
	c.T.Helper()
	harness.Eventually(c.T, fmt.Sprintf("%s to be a member with voter=%t", c.Configs[i].ID, voter), func() error {
		for j, n := range c.Nodes {
			if n == nil {
				continue
			}

			found := false
			for _, m := range c.Role(j, "").Members {
				found = found || m.ID == c.Configs[i].ID && m.Voter == voter
			}
			if r := c.Role(i, ""); !found || !r.Ready {
				return fmt.Errorf("%s lists other members, or %s is not ready: %+v", c.Configs[j].ID, c.Configs[i].ID, r)
			}
		}
		return nil
	})
}

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }
