package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/test/harness"
	"github.com/prometheus/procfs"
)

// crashCounts returns the total number of suspected crashes and crash-triggered elections on the
// running nodes, ignoring except.
func crashCounts(c *harness.Cluster, except *harness.Process) (suspicions, elections int) {
	c.T.Helper()
	for _, p := range c.Nodes {
		if p == except || !p.Running() {
			continue
		}
		s, err := c.Metric(p, "dengine_node_suspicions_total")
		e, err2 := c.Metric(p, "dengine_node_crash_elections_total")
		if err = errors.Join(err, err2); err != nil {
			c.T.Fatal(err)
		}
		suspicions, elections = suspicions+int(s), elections+int(e)
	}
	return suspicions, elections
}

// waitForCrashElections waits for the number of crash-triggered elections to reach want, and
// returns the final count. Waiting is necessary because a node can win an election before it
// updates the counter.
func waitForCrashElections(c *harness.Cluster, except *harness.Process, want int) (elections int) {
	c.T.Helper()
	harness.Within(harness.WaitTimeout, func() bool {
		_, elections = crashCounts(c, except)
		return elections >= want
	})
	return elections
}

// monitoredLeader waits until every running follower has a liveness connection to the leader, then
// returns the leader and its term.
func monitoredLeader(c *harness.Cluster) (*harness.Process, uint64) {
	c.T.Helper()
	harness.Eventually(c.T, "all followers to monitor the leader", func() error {
		for _, p := range c.Followers() {
			if connected, err := c.Metric(p, "dengine_node_liveness_connected"); err != nil || connected != 1 {
				return fmt.Errorf("%s has no liveness connection (error: %w)", p.Name, err)
			}
		}
		return nil
	})

	leader := c.Leader()
	return leader, mustRole(c, leader).Term
}

func mustRole(c *harness.Cluster, p *harness.Process) healthcheck.Report {
	c.T.Helper()
	r, err := c.Role(p)
	if err != nil {
		c.T.Fatal(err)
	}
	return r
}

// waitForNewPrimary waits for a node other than old to become primary in a later term, and returns
// that node and term.
func waitForNewPrimary(c *harness.Cluster, old *harness.Process, term uint64) (next *harness.Process, newTerm uint64) {
	c.T.Helper()
	harness.Eventually(c.T, fmt.Sprintf("a primary other than %s after term %d", old.Name, term), func() error {
		for _, p := range c.Nodes {
			if p == old || !p.Running() {
				continue
			}
			if r, err := c.Role(p); err == nil && r.Primary && r.Term > term {
				next, newTerm = p, r.Term
				return nil
			}
		}
		return errors.New("none elected yet")
	})
	return next, newTerm
}

// hastyElections returns how many elections the nodes of a five-node cluster have called with only
// three supporters. A node waits just 40 ms for the last voter's rank, so if that voter is starved
// of CPU, both can become candidates.
func hastyElections(c *harness.Cluster) (count int) {
	for _, p := range c.Nodes {
		count += strings.Count(p.Log(), `"agreed":3,"voters":5`)
	}
	return count
}

// Killing the leader must trigger exactly one election, as soon as the crash is detected and well
// before the heartbeat timeout. Use five nodes to make this harder, since four followers all notice
// the crash.
func TestKilledLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 5, NoLB: true, NodeArgs: []string{"--heartbeat-timeout", "10s"}})

	for range 2 {
		leader, term := monitoredLeader(c)
		c.Put("a", "v")
		_, before := crashCounts(c, leader)
		hastyBefore := hastyElections(c)

		leader.Kill()
		_, next := waitForNewPrimary(c, leader, term)
		elections := waitForCrashElections(c, leader, before+1) - before

		// Poll, because log output can lag behind.
		harness.Eventually(t, "one election in the next term, apart from hasty ones", func() error {
			hasty := hastyElections(c) - hastyBefore
			if elections < 1 || elections > 1+hasty {
				return fmt.Errorf("crash triggered %d elections, want 1 plus at most %d hasty ones", elections, hasty)
			}

			// A hasty election can split the vote, which costs two terms: its own, and the one that
			// Transport.EndCandidacy uses to turn the candidate back into a follower.
			if maxTerm := term + 1 + 2*uint64(hasty); next > maxTerm {
				return fmt.Errorf("new term = %d, want at most %d", next, maxTerm)
			}
			return nil
		})

		leader.Start()
		c.WaitReady()
	}
}

// The kernel keeps a paused leader's sockets open, so the followers must wait for the heartbeat
// timeout rather than detect a crash. Once resumed, the old leader must never claim to be primary
// in its old term.
func TestPausedLeaderIsReplacedAfterTimeout(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true})
	old, term := monitoredLeader(c)

	pause(t, old)
	next, _ := waitForNewPrimary(c, old, term)
	old.Signal(syscall.SIGCONT)

	for range 50 {
		resp := c.Do(http.MethodGet, "http://"+old.Health+"/primary", "")
		if resp.Status == http.StatusOK && resp.Header.Get("Dengine-Term") == fmt.Sprint(term) {
			t.Fatalf("after its pause, %s claims to be primary in the old term %d, but %s is the leader", old.Name, term, next.Name)
		}
	}

	c.WaitReady()
	suspicions, elections := crashCounts(c, nil)
	if suspicions != 0 {
		t.Errorf("the nodes suspected a crash %d times, want 0 because the leader was only paused", suspicions)
	}
	if elections != 0 {
		t.Errorf("crash detection started %d elections, want 0 because the leader was only paused", elections)
	}
}

// A busy machine can stall every node for longer than the heartbeat timeout. When they resume, the
// followers must not mistake this for a hung leader.
func TestPausingAllNodesDoesNotTriggerElection(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true, NodeArgs: []string{"--heartbeat-timeout", "2s"}})
	before := mustRole(c, c.Leader())

	for _, s := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT} {
		for _, p := range c.Nodes {
			p.Signal(s)
		}
		if s == syscall.SIGSTOP {
			<-time.After(2500 * time.Millisecond)
		}
	}

	c.WaitReady()
	c.Put("a", "v")
	if after := mustRole(c, c.Leader()); after.Term != before.Term {
		t.Errorf("leader is %s in term %d, want it to remain %s in term %d", after.ID, after.Term, before.ID, before.Term)
	}
}

// pause sends SIGSTOP and waits for all of p's threads to stop, which can take a while on a busy
// machine.
func pause(t *testing.T, p *harness.Process) {
	t.Helper()
	p.Signal(syscall.SIGSTOP)
	harness.Eventually(t, p.Name+" to be stopped", func() error { return checkStopped(p) })
}

// checkStopped returns an error unless all of p's threads are stopped.
func checkStopped(p *harness.Process) error {
	threads, err := procfs.AllThreads(p.PID())
	if err != nil || len(threads) == 0 {
		return fmt.Errorf("%s has no threads: %w", p.Name, err)
	}

	for _, thread := range threads {
		stat, err := thread.Stat()
		if err != nil {
			return err
		}
		if stat.State != "T" {
			return fmt.Errorf("a thread is in state %s", stat.State)
		}
	}
	return nil
}
