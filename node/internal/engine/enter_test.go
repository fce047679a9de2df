package engine_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// startTogether starts nodes at the same time. Open of a node with data returns only after Raft has
// started.
func (c *cluster) startTogether(which ...int) {
	c.t.Helper()
	var wg sync.WaitGroup
	errs := make([]error, len(c.nodes))
	for _, i := range which {
		wg.Go(func() {
			if c.servers[i], errs[i] = serve(c.configs[i], quiet(c.t)); errs[i] == nil {
				c.nodes[i] = c.servers[i].Node
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		c.t.Fatal(err)
	}
}

// A node with an empty data directory does not found a cluster together with members that are still
// reading their logs.
func TestEmptiedNodeMeetsMembersThatStart(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.putAnywhere("a", "precious")
	c.stop(1)
	c.stop(2)
	c.wipe(0)
	c.startTogether(0, 1, 2)
	c.waitForMember(0, true)
	harness.Eventually(t, "the old data on the new leader", func() error {
		if r := c.do("GET", c.api(1, "/kv/a"), ""); r.body != `{"value":"precious"}` {
			return errors.New(r.body)
		}
		return nil
	})
}

// If the first start of a node is interrupted before Raft runs, the next start continues. This
// applies to founders and to nodes that join.
func TestInterruptedStart(t *testing.T) {
	t.Parallel()
	t.Run("of a founder", func(t *testing.T) {
		t.Parallel()
		c := startCluster(t, 1) // the log has more than its first entry, which makes no difference
		c.stop(0)
		if err := engine.InterruptStart(c.configs[0].DataDir, "n1"); err != nil {
			t.Fatal(err)
		}
		c.start(0)
		c.put(c.leader(), "a", "v")
	})
	t.Run("of a node that joins", func(t *testing.T) {
		t.Parallel()
		c := startCluster(t, 3, timeouts10s)
		f := c.others(c.leader())[0]
		c.stop(f)
		if err := engine.InterruptStart(c.configs[f].DataDir, c.configs[f].ID); err != nil {
			t.Fatal(err)
		}
		c.start(f)
		c.waitForMember(f, true)
		c.sameState()
	})
}

// A leader admits a node with an empty data directory, and dies before any other member has this
// entry. The node has started Raft, but no member knows it. So the node asks to join again, even
// another cluster. Once its log has an entry, it can no longer change the cluster.
func TestForgottenMemberJoinsAgain(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts300ms)
	f := c.others(c.putAnywhere("a", "v"))[0]
	rest := c.others(f)
	c.wipe(f)
	for _, i := range rest {
		c.stop(i)
	}
	c.start(f)
	if err := engine.AdmitToCluster(t, c.configs[f].RaftListen, "gone", c.configs[rest[0]].ID, c.configs[rest[0]].RaftListen); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "the node to run raft", func() error {
		if r := c.role(f, ""); r.Role == healthcheck.RoleStarting {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	c.startTogether(rest...)
	c.waitForMember(f, true)
	c.sameState()
	if err := engine.AdmitToCluster(t, c.configs[f].RaftListen, "another", "n9", "127.0.0.1:0"); err == nil || !strings.Contains(err.Error(), "another cluster") {
		t.Errorf("a node with data joins another cluster: got %v, want an error about another cluster", err)
	}
}
