package e2e

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/test/harness"
)

// These environment settings make a node built with Options.Faults emulate one of two versions.
// Only the newer version supports the log command for member names, which "dengine-node add"
// requires.
const (
	olderVersion = "DENGINE_FAULT_VERSION=older"
	newerVersion = "DENGINE_FAULT_VERSION=newer"
)

// Upgrade the nodes one at a time under load, without failing any writes. Regardless of which node
// is the leader, "add" must be rejected until every member has been upgraded.
func TestRollingUpgradeCausesNoFailedWrites(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{
		Faults:   true,
		NodeEnv:  []string{olderVersion},
		NodeArgs: stableLeaderArgs,
		Guests:   []string{"n4"},
	})
	w := startLoad(c, c.Frontend, 0)

	for i, p := range c.Nodes {
		for _, leader := range []*harness.Process{c.Nodes[0], c.Nodes[2]} {
			transferLeadership(c, leader)
			checkAddRejected(c, c.Nodes[i:])
			w.waitForWrites(50)
		}
		stopCleanly(t, p)
		p.Setenv(newerVersion)
		p.Start()
		c.WaitReady()
	}
	c.AddMember("n4", func() []*harness.Process { return c.Nodes })
	w.waitForWrites(50)

	// The older version can no longer read the data, so it can neither join nor restart as an
	// existing member.
	joiner, member := c.Guests[0], c.Followers()[0]
	joiner.Configure("n4", append(c.Advertised(), joiner.Advertised)...)
	joiner.Setenv(olderVersion)
	joiner.Start()
	harness.Eventually(t, "n4 to be rejected", func() error {
		r, err := c.Role(joiner)
		if err != nil {
			return err
		}
		if want := "n4 is running an older version"; !strings.Contains(r.Reason, want) {
			return fmt.Errorf("reason = %q, want it to contain %q", r.Reason, want)
		}
		return nil
	})

	member.Stop()
	member.Setenv(olderVersion)
	member.Start()
	if member.Wait() == 0 {
		t.Errorf("downgraded node %s exited with code 0, want a failure", member.Name)
	}
	if want := "data directory " + member.Dir + ": cannot read log entry"; !strings.Contains(member.RunLog(), want) {
		t.Errorf("downgraded node %s did not log %q", member.Name, want)
	}
	w.waitForWrites(50)

	for _, p := range []*harness.Process{member, joiner} {
		p.Stop()
		p.Setenv(newerVersion)
		p.Start()
	}
	waitForVoter(c, joiner)
	c.WaitReady()
	w.checkFailures(0)
	w.checkWrites()
}

// waitForVoter waits for a newly joined node to catch up and become a voter.
func waitForVoter(c *harness.Cluster, p *harness.Process) {
	c.T.Helper()
	harness.Eventually(c.T, p.Name+" to become a voter", func() error {
		var m healthcheck.Membership
		if err := c.GetJSON(c.Leader(), healthcheck.PathMembers, harness.WaitTimeout, &m); err != nil {
			return err
		}

		for _, member := range m.Members {
			if member.ID == p.Name && member.Voter && member.CaughtUp != nil && *member.CaughtUp {
				r, err := c.Role(p)
				if err != nil || !r.Ready {
					return fmt.Errorf("node is not ready: %+v (error: %w)", r, err)
				}
				return nil
			}
		}
		return fmt.Errorf("membership is %+v", m)
	})
}

// transferLeadership makes the given node the leader.
func transferLeadership(c *harness.Cluster, to *harness.Process) {
	c.T.Helper()
	harness.Eventually(c.T, to.Name+" to become the leader", func() error {
		if c.Leader() == to {
			return nil
		}
		err := admin.NewClient(to.Dir, nil).Transfer(c.T.(*testing.T).Context(), to.Name, nil)
		return errors.Join(errors.New("transfer requested but not yet confirmed"), err)
	})
}

// checkAddRejected verifies that adding a member fails with an error that lists exactly the nodes
// in older.
func checkAddRejected(c *harness.Cluster, older []*harness.Process) {
	c.T.Helper()
	var names []string
	for _, p := range older {
		names = append(names, p.Name+" is running an older version")
	}

	harness.Eventually(c.T, `"add" to be rejected`, func() error {
		err := admin.NewClient(c.Nodes[0].Dir, nil).Add(c.T.(*testing.T).Context(), "n4", nil)
		var adminErr *admin.Error
		if !errors.As(err, &adminErr) {
			c.T.Fatalf("adding n4 during the upgrade: got %v, want it rejected because %q", err, names)
		}
		if adminErr.Code != "old_versions" {
			return err // on a busy machine, there may briefly be no leader
		}
		if strings.Contains(err.Error(), "is not responding") {
			return err // a new leader has not heard from every member yet
		}
		if want := ": " + strings.Join(names, ", ") + "; "; !strings.Contains(err.Error(), want) {
			c.T.Fatalf("adding n4 during the upgrade: got %v, want an error containing %q", err, want)
		}
		return nil
	})
}
