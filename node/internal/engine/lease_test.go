package engine_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// A leader has a lease only if a majority of voters, including itself, grants it. Voters with crash
// detection grant none, and use none.
func TestLeaseNeedsAMajority(t *testing.T) {
	t.Parallel()
	for _, s := range []struct {
		name      string
		detecting []int // the nodes with crash detection; node 0 leads
		granted   bool
	}{
		{"no follower detects crashes", nil, true},
		{"one follower detects crashes", []int{1}, true},
		{"both followers detect crashes", []int{1, 2}, false},
		// These two can agree on an election, in which the third node would vote.
		{"the leader and one follower detect crashes", []int{0, 1}, false},
	} {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 3, timeouts2s)
			for i := range c.configs {
				c.configs[i].CrashDetection = slices.Contains(s.detecting, i)
				c.start(i)
			}
			c.makeLeader(0)
			c.put(0, "a", "v")
			lease := engine.ReadOptions{Level: engine.Lease}
			read := func() {
				t.Helper()
				for i := range c.nodes {
					if got := c.get(i, "a", lease); got.value != "v" {
						t.Errorf("lease read at %s: got %+v, want the value v", c.configs[i].ID, got)
					}
				}
			}
			if !s.granted {
				for range 20 {
					read()
				}
				if n := c.nodes[0].LeasedReads(); n > 0 {
					t.Errorf("the leader served %d reads under a lease, want 0", n)
				}
				return
			}
			harness.Eventually(t, "a read under the lease", func() error {
				if read(); c.nodes[0].LeasedReads() == 0 {
					return errors.New("none yet")
				}
				return nil
			})
			if c.nodes[1].LeasedReads()+c.nodes[2].LeasedReads() > 0 {
				t.Error("a follower has a lease")
			}
		})
	}
}

// When a leader asks a voter to take over leadership, the other voters may vote for it at once. So
// the leader's lease ends, even if the transfer fails and the leader continues in the same term.
func TestTransferEndsTheLease(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s, func(cfg *engine.Config) { cfg.CrashDetection = false })
	l := c.leader()
	c.put(l, "a", "v")
	lease := engine.ReadOptions{Level: engine.Lease}
	harness.Eventually(t, "a read under the lease", func() error {
		if c.get(l, "a", lease); c.nodes[l].LeasedReads() == 0 {
			return errors.New("none yet")
		}
		return nil
	})
	target, term := c.others(l)[0], c.nodes[l].Report().Term
	c.nodes[target].Drain() // so the target refuses leadership
	if err := c.nodes[l].TransferLeadership(t.Context(), c.configs[target].ID); !errors.Is(err, engine.ErrCannotLead) {
		t.Fatalf("TransferLeadership to a draining node: got %v, want ErrCannotLead", err)
	}
	before := c.nodes[l].LeasedReads()
	for range 20 {
		if got := c.get(l, "a", lease); got.value != "v" {
			t.Errorf("lease read after the failed transfer: got %+v, want the value v", got)
		}
	}
	if r := c.nodes[l].Report(); c.nodes[l].LeasedReads() > before || r.Term != term {
		t.Errorf("after the failed transfer: got %d reads under a lease and term %d, want 0 and term %d", c.nodes[l].LeasedReads()-before, r.Term, term)
	}
}

// A node that has promised a leader not to vote for others keeps this promise after a restart. It
// waits until the promise has expired, because it no longer knows the leader.
func TestPromiseOutlivesARestart(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.CrashDetection = false })
	c.stop(0)
	for _, detecting := range []bool{false, true} { // the promise is that of the run before
		c.configs[0].CrashDetection = detecting
		before := time.Now()
		c.start(0)
		if took := time.Since(before); took < c.configs[0].HeartbeatTimeout {
			t.Errorf("crash detection %v: the node took part after %v, want at least %v", detecting, took, c.configs[0].HeartbeatTimeout)
		}
		c.leader()
		c.stop(0)
	}
}
