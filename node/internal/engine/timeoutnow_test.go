package engine_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// raft accepts every TimeoutNow without checks. So a node sends itself one only if its leader and
// term are still those for which the voters have agreed to an election.
func TestElectionIsCalledOnlyByAFollowerOfThatLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	l := c.leader()
	f := c.others(l)[0]
	leader, term := c.configs[l].ID, c.nodes[l].Report().Term
	for _, s := range []struct {
		name   string
		i      int
		leader string
		term   uint64
	}{
		{"the leader, as a follower", l, c.configs[f].ID, term},
		{"another leader", f, c.configs[f].ID, term},
		{"an earlier term", f, leader, term - 1},
		{"a later term", f, leader, term + 1},
	} {
		if c.nodes[s.i].CallElection(s.leader, s.term) {
			t.Errorf("%s: CallElection returned true, want false", s.name)
		}
	}
	if r := c.nodes[l].Report(); !r.Primary || r.Term != term {
		t.Fatalf("report of the leader: got %+v, want still primary in term %d", r, term)
	}
	harness.Eventually(t, "an election between two appends", func() error {
		if !c.nodes[f].CallElection(leader, term) {
			return fmt.Errorf("refused")
		}
		return nil
	})
	harness.Eventually(t, "the follower to win it", func() error {
		if r := c.nodes[f].Report(); !r.Primary || r.Term != term+1 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// raft's state cannot change between our last check of it and the moment when raft accepts a
// TimeoutNow, because raft waits for its observer.
func TestStateStaysDuringTheTurn(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	l := c.leader()
	f := c.others(l)[0]
	term := c.nodes[l].Report().Term
	release := c.nodes[f].HoldTurn()
	if !c.nodes[f].TimeoutNow() {
		t.Error("raft does not accept the TimeoutNow")
	}
	never(t, 200*time.Millisecond, "the state changed", func() bool {
		r := c.nodes[f].Report()
		return r.Role != "follower" || r.Term != term
	})
	release()
	harness.Eventually(t, "an election", func() error {
		if r := c.nodes[f].Report(); r.Term == term { // any node may win
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// If a leader receives a TimeoutNow nevertheless, this causes an election, but no acknowledged
// write is lost.
func TestTimeoutNowAtALeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	l := c.leader()
	if w := c.do("PUT", c.api(l, "/kv/a"), "v"); w.status != 200 {
		t.Fatalf("PUT at the leader: got %+v, want 200", w)
	}
	term := c.nodes[l].Report().Term
	if !c.nodes[l].TimeoutNow() {
		t.Fatal("raft does not accept the TimeoutNow")
	}
	harness.Eventually(t, "a leader of a later term", func() error {
		if r := c.nodes[c.leader()].Report(); r.Term <= term {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	now := c.leader()
	if w := c.do("PUT", c.api(now, "/kv/b"), "v"); w.status != 200 {
		t.Errorf("PUT after TimeoutNow: got %+v, want 200", w)
	}
	if r := c.do("GET", c.api(now, "/kv/a"), ""); r.body != `{"value":"v"}` {
		t.Errorf("GET after TimeoutNow: got %+v, want the value v", r)
	}
	c.sameState()
}

// A leader that was paused during a transfer of leadership may send its TimeoutNow when another
// node leads. The receiver must reject it.
func TestTimeoutNowOfAnotherThanTheLeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	l := c.leader()
	term := c.nodes[l].Report().Term
	heir, former := c.others(l)[0], c.others(l)[1]
	if err := c.nodes[former].SendTimeoutNow(c.configs[heir].ID); err == nil {
		t.Error("the TimeoutNow was accepted")
	}
	never(t, 500*time.Millisecond, "another leader", func() bool {
		return c.nodes[heir].Report().Term != term || c.nodes[heir].Report().Role != "follower"
	})
}
