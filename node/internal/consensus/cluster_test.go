package consensus_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// cluster extends clustertest.Cluster with helpers for this package's tests.
type cluster struct{ *clustertest.Cluster }

func newCluster(t *testing.T, n int, configure ...func(*engine.Config)) *cluster {
	t.Helper()
	return &cluster{clustertest.New(t, n, configure...)}
}

func startCluster(t *testing.T, n int, configure ...func(*engine.Config)) *cluster {
	t.Helper()
	return &cluster{clustertest.Start(t, n, configure...)}
}

// makeLeader makes a node the leader without waiting for timeouts.
func (c *cluster) makeLeader(leader int) {
	c.T.Helper()
	// Let the node catch up first. With a shorter log, it would depose the leader only to lose the
	// election to a third node.
	harness.Eventually(c.T, c.Configs[leader].Name+" to catch up with the leader", func() error {
		for _, i := range c.Others(leader) {
			if n := c.Nodes[i]; n.Group.Report().Primary && n.Group.LastIndex() > c.Nodes[leader].Group.LastIndex() {
				return fmt.Errorf("the leader, %s, still has a longer log", c.Configs[i].Name)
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
	var lastAttempt time.Time
	harness.Eventually(c.T, c.Configs[leader].Name+" to become leader", func() error {
		r := c.Nodes[leader].Group.Report()
		if r.Primary {
			return nil
		}

		// Retry slowly, or we could interrupt our own election on a busy machine.
		if r.Role != healthcheck.RoleStarting && r.Role != healthcheck.RoleLeader && time.Since(lastAttempt) > 3*time.Second {
			lastAttempt = time.Now()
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
func (c *cluster) remove(i, via int) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), harness.WaitTimeout)
	defer cancel()
	if err := c.Nodes[via].Group.RemoveMember(ctx, c.Configs[i].Name); err != nil {
		c.T.Fatal(err)
	}
}

// waitForMember waits until node i is ready and every running node lists it with the given voter
// status.
func (c *cluster) waitForMember(i int, voter bool) {
	c.T.Helper()
	harness.Eventually(c.T, fmt.Sprintf("%s to be a member with voter=%t", c.Configs[i].Name, voter), func() error {
		for j, n := range c.Nodes {
			if n == nil {
				continue
			}

			found := false
			for _, m := range c.Role(j, "").Members {
				found = found || m.ID == c.Configs[i].Name && m.Voter == voter
			}
			if !found {
				return fmt.Errorf("%s does not list the node with the expected voting status", c.Configs[j].Name)
			}
			if r := c.Role(i, ""); !r.Ready {
				return fmt.Errorf("not ready: %+v", r)
			}
		}
		return nil
	})
}

func wantStatus(t *testing.T, desc string, resp clustertest.Response, want int) {
	t.Helper()
	if resp.Status != want {
		t.Errorf("%s: status = %d, want %d; body: %s", desc, resp.Status, want, resp.Body)
	}
}

func wantHeader(t *testing.T, desc string, resp clustertest.Response, name, want string) {
	t.Helper()
	if got := resp.Header.Get(name); got != want {
		t.Errorf("%s: %s header = %q, want %q", desc, name, got, want)
	}
}

func wantBody(t *testing.T, desc string, resp clustertest.Response, want string) {
	t.Helper()
	if resp.Body != want {
		t.Errorf("%s: body = %s, want %s", desc, resp.Body, want)
	}
}

func wantBodyContains(t *testing.T, desc string, resp clustertest.Response, want string) {
	t.Helper()
	if !strings.Contains(resp.Body, want) {
		t.Errorf("%s: body = %s, want it to contain %q", desc, resp.Body, want)
	}
}

// wantErrorContains checks that err is non-nil and contains every one of the substrings.
func wantErrorContains(t *testing.T, desc string, err error, substrings ...string) {
	t.Helper()
	for _, want := range substrings {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error = %v, want one containing %q", desc, err, want)
		}
	}
}

// wantErrorIs checks that err wraps every one of the targets.
func wantErrorIs(t *testing.T, desc string, err error, targets ...error) {
	t.Helper()
	for _, want := range targets {
		if !errors.Is(err, want) {
			t.Errorf("%s: error = %v, want one wrapping %q", desc, err, want)
		}
	}
}

// wantStillPrimary checks that node i is the primary and is still in the given term.
func (c *cluster) wantStillPrimary(i int, term uint64) {
	c.T.Helper()
	report := c.Nodes[i].Group.Report()
	if !report.Primary {
		c.T.Fatalf("%s is no longer the primary: %+v", c.Configs[i].Name, report)
	}
	if report.Term != term {
		c.T.Fatalf("leader's term = %d, want it unchanged at %d", report.Term, term)
	}
}

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }
