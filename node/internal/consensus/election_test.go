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

// A leader that fails does not transfer leadership. It closes its sockets, and the kernel then refuses
// connections to its port. To the other nodes this is a crash, even if the program continues to run.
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
				return fmt.Errorf("%d nodes report it, want %d", found, nodes)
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
		t.Log(err) // a node that has failed does not wait long for raft
	}
	if next := c.Nodes[c.Leader()].Group.Report().Term; next != term+1 {
		t.Errorf("the next leader has term %d, want %d", next, term+1)
	}
	awaitMetric("dengine_node_crash_elections_total 1", 1)
	runtime.KeepAlive(failed) // otherwise, the garbage collector could close sockets that the node has left open
}

// A request for support may arrive after its sender has won the election. It does not mean that the
// new leader has lost its leadership.
func TestLateRequestOfTheLeaderCausesNoElection(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	follower := c.Nodes[c.Others(l)[0]].Group
	if supports, err := follower.AskForSupport(c.Configs[l].ID, follower.Term()-1); supports || err != nil {
		t.Errorf("a request from before the election: got support %v and error %v, want neither", supports, err)
	}
	if supports, err := follower.AskForSupport(c.Configs[l].ID, follower.Term()); !supports || err != nil {
		t.Errorf("a request from after the election: got support %v and error %v, want support", supports, err)
	}
}

// raft accepts every TimeoutNow without checks. So a node sends itself one only if its leader and
// term are still those for which the voters have agreed to an election.
func TestElectionIsCalledOnlyByAFollowerOfThatLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	f := c.Others(l)[0]
	leader, term := c.Configs[l].ID, c.Nodes[l].Group.Report().Term
	for _, s := range []struct {
		name   string
		i      int
		leader string
		term   uint64
	}{
		{"the leader, as a follower", l, c.Configs[f].ID, term},
		{"another leader", f, c.Configs[f].ID, term},
		{"an earlier term", f, leader, term - 1},
		{"a later term", f, leader, term + 1},
	} {
		if c.Nodes[s.i].Group.CallElection(s.leader, s.term) {
			t.Errorf("%s: CallElection returned true, want false", s.name)
		}
	}
	if r := c.Nodes[l].Group.Report(); !r.Primary || r.Term != term {
		t.Fatalf("report of the leader: got %+v, want still primary in term %d", r, term)
	}
	harness.Eventually(t, "an election between two appends", func() error {
		if !c.Nodes[f].Group.CallElection(leader, term) {
			return fmt.Errorf("refused")
		}
		return nil
	})
	harness.Eventually(t, "the follower to win it", func() error {
		if r := c.Nodes[f].Group.Report(); !r.Primary || r.Term != term+1 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// raft's state cannot change between our last check of it and the moment when raft accepts a
// TimeoutNow, because raft waits for its observer.
func TestStateStaysDuringTheTurn(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	f := c.Others(l)[0]
	term := c.Nodes[l].Group.Report().Term
	release := c.Nodes[f].Group.HoldTurn()
	if !c.Nodes[f].Group.TimeoutNow() {
		t.Error("raft does not accept the TimeoutNow")
	}
	clustertest.Never(t, 200*time.Millisecond, "the state changed", func() bool {
		r := c.Nodes[f].Group.Report()
		return r.Role != "follower" || r.Term != term
	})
	release()
	harness.Eventually(t, "an election", func() error {
		if r := c.Nodes[f].Group.Report(); r.Term == term { // any node may win
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// If a leader receives a TimeoutNow nevertheless, this causes an election, but no acknowledged
// write is lost.
func TestTimeoutNowAtALeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	if w := c.Do("PUT", c.API(l, "/kv/a"), "v"); w.Status != 200 {
		t.Fatalf("PUT at the leader: got %+v, want 200", w)
	}
	term := c.Nodes[l].Group.Report().Term
	if !c.Nodes[l].Group.TimeoutNow() {
		t.Fatal("raft does not accept the TimeoutNow")
	}
	harness.Eventually(t, "a leader of a later term", func() error {
		if r := c.Nodes[c.Leader()].Group.Report(); r.Term <= term {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	now := c.Leader()
	if w := c.Do("PUT", c.API(now, "/kv/b"), "v"); w.Status != 200 {
		t.Errorf("PUT after TimeoutNow: got %+v, want 200", w)
	}
	if r := c.Do("GET", c.API(now, "/kv/a"), ""); r.Body != `{"value":"v"}` {
		t.Errorf("GET after TimeoutNow: got %+v, want the value v", r)
	}
	c.SameState()
}

// A leader that was paused during a transfer of leadership may send its TimeoutNow when another
// node leads. The receiver must reject it.
func TestTimeoutNowOfAnotherThanTheLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	term := c.Nodes[l].Group.Report().Term
	heir, former := c.Others(l)[0], c.Others(l)[1]
	if err := c.Nodes[former].Group.SendTimeoutNow(c.Configs[heir].ID); err == nil {
		t.Error("the TimeoutNow was accepted")
	}
	clustertest.Never(t, 500*time.Millisecond, "another leader", func() bool {
		return c.Nodes[heir].Group.Report().Term != term || c.Nodes[heir].Group.Report().Role != "follower"
	})
}
