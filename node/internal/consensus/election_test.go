package consensus_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/test/harness"
)

// A failed leader closes its sockets without transferring leadership, so connections to its port
// are refused. The other nodes must treat this as a crash even if the application keeps running.
func TestFailedLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	followers := c.Others(l)
	awaitMetric := func(line string, nodes int) {
		t.Helper()
		harness.Eventually(t, line, func() error {
			found := 0
			for _, f := range followers {
				found += strings.Count(c.Do("GET", c.Health(f, "/metrics"), "").Body, "\n"+line+"\n")
			}
			if found != nodes {
				return fmt.Errorf("metric reported by %d nodes, want %d", found, nodes)
			}
			return nil
		})
	}
	awaitMetric("dengine_node_liveness_connected 1", 2)
	term := c.Nodes[l].Group.Report().Term

	failed := c.Nodes[l]
	c.Nodes[l] = nil
	failed.Group.Fail(errors.New("the disk is on fire"))
	if err := failed.Close(); err != nil {
		t.Log(err) // a failed node may time out waiting for raft
	}

	if next := c.Nodes[c.Leader()].Group.Report().Term; next != term+1 {
		t.Errorf("new leader's term = %d, want %d", next, term+1)
	}
	awaitMetric("dengine_node_crash_elections_total 1", 1)
	runtime.KeepAlive(failed) // don't let finalizers close any sockets that the node leaked
}

// A support request may arrive after its sender has already won the election. It must not be taken
// as a sign that the new leader has stepped down.
func TestFollowerRejectsElectionProposalFromOldTerm(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	follower := c.Nodes[c.Others(l)[0]].Group

	supports, err := follower.RequestSupport(c.Configs[l].Name, follower.Term()-1)
	if err != nil {
		t.Fatalf("election proposal from the previous term failed: %v", err)
	}
	if supports {
		t.Error("the follower agreed to an election that was proposed in an old term, want it to refuse")
	}

	supports, err = follower.RequestSupport(c.Configs[l].Name, follower.Term())
	if err != nil {
		t.Fatalf("election proposal from the current term failed: %v", err)
	}
	if !supports {
		t.Error("the follower refused an election that its current leader proposed, want it to agree")
	}
}

// raft accepts any TimeoutNow unconditionally, so a node must only send itself one if its leader
// and term haven't changed since the voters agreed to an election.
func TestElectionIsNotCalledIfLeaderOrTermHasChanged(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	f := c.Others(l)[0]
	leader, term := c.Configs[l].Name, c.Nodes[l].Group.Report().Term

	for _, tc := range []struct {
		name   string
		node   int
		leader string
		term   uint64
	}{
		{"called on the leader", l, c.Configs[f].Name, term},
		{"wrong leader", f, c.Configs[f].Name, term},
		{"earlier term", f, leader, term - 1},
		{"later term", f, leader, term + 1},
	} {
		if c.Nodes[tc.node].Group.CallElection(tc.leader, tc.term) {
			t.Errorf("%s: CallElection returned true, want false", tc.name)
		}
	}
	c.wantStillPrimary(l, term)

	harness.Eventually(t, "the follower to call an election between appends", func() error {
		if !c.Nodes[f].Group.CallElection(leader, term) {
			return fmt.Errorf("CallElection returned false")
		}
		return nil
	})
	harness.Eventually(t, "the follower to win the election", func() error {
		if r := c.Nodes[f].Group.Report(); !r.Primary || r.Term != term+1 {
			return fmt.Errorf("node's health report: %+v", r)
		}
		return nil
	})
}

// raft blocks on its observer, so its state cannot change between our final check and the moment it
// accepts a TimeoutNow.
func TestRaftKeepsRoleAndTermWhileObserverIsBlocked(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	f := c.Others(l)[0]
	term := c.Nodes[l].Group.Report().Term

	release := c.Nodes[f].Group.FreezeRaftState()
	if !c.Nodes[f].Group.TimeoutNow() {
		t.Error("timed out delivering TimeoutNow to raft")
	}
	clustertest.Never(t, 200*time.Millisecond, "raft's role or term changed while its observer was blocked", func() bool {
		r := c.Nodes[f].Group.Report()
		return r.Role != "follower" || r.Term != term
	})

	release()
	harness.Eventually(t, "an election", func() error {
		if r := c.Nodes[f].Group.Report(); r.Term == term { // any node may win
			return fmt.Errorf("node's health report: %+v", r)
		}
		return nil
	})
}

// If a TimeoutNow does reach a leader, it triggers an election but must not lose any acknowledged
// writes.
func TestSendingTimeoutNowToLeaderLosesNoWrites(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	if resp := c.Do("PUT", c.API(l, "/kv/a"), "v"); resp.Status != 200 {
		t.Fatalf("PUT on the leader: status = %d, want 200; body: %s", resp.Status, resp.Body)
	}

	term := c.Nodes[l].Group.Report().Term
	if !c.Nodes[l].Group.TimeoutNow() {
		t.Fatal("timed out delivering TimeoutNow to raft")
	}
	harness.Eventually(t, "a leader in a newer term", func() error {
		if r := c.Nodes[c.Leader()].Group.Report(); r.Term <= term {
			return fmt.Errorf("node's health report: %+v", r)
		}
		return nil
	})

	newLeader := c.Leader()
	wantStatus(t, "PUT after TimeoutNow", c.Do("PUT", c.API(newLeader, "/kv/b"), "v"), 200)
	wantBody(t, "GET after TimeoutNow", c.Do("GET", c.API(newLeader, "/kv/a"), ""), `{"value":"v"}`)
	c.WaitForSameState()
}

// A leader that is paused during a transfer may send its TimeoutNow after another node has taken
// over. The receiver must reject it.
func TestTimeoutNowFromNonLeaderIsRejected(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	term := c.Nodes[l].Group.Report().Term
	target, former := c.Others(l)[0], c.Others(l)[1]

	if err := c.Nodes[former].Group.SendTimeoutNow(c.Configs[target].Name); err == nil {
		t.Error("TimeoutNow from a non-leader was accepted, want an error")
	}
	clustertest.Never(t, 500*time.Millisecond, "TimeoutNow from a non-leader triggered an election", func() bool {
		return c.Nodes[target].Group.Report().Term != term || c.Nodes[target].Group.Report().Role != "follower"
	})
}
