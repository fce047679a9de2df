package e2e

import (
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/harness"
)

// A leader that has lost its majority must still exit on SIGTERM and respond to in-flight writes.
func TestLeaderCanStopCleanlyAfterLosingQuorum(t *testing.T) {
	t.Parallel()
	// Use a long timeout so that the node is still the leader when we stop it.
	c := harness.Start(t, harness.Options{NoLB: true, NodeArgs: []string{"--heartbeat-timeout", "3s"}})
	c.Put("a", "v")
	leader, followers := c.Leader(), c.Followers()
	for _, p := range followers {
		pause(t, p)
	}

	response := make(chan harness.Response, 1)
	go func() {
		resp, err := c.Try(http.MethodPut, "http://"+leader.HTTP+"/kv/b", "v")
		if err != nil {
			t.Errorf("when the leader shut down, a pending write failed with %v, want an HTTP response", err)
		}
		response <- resp
	}()
	waitForStatus(c, leader, "to have the write in its log", func(s nodeStatus) bool { return s.Log.Last > s.Commit })

	for _, p := range followers {
		p.Kill()
	}
	stopCleanly(t, leader)
	wantOutcome(t, "in-flight write", <-response, http.StatusGatewayTimeout, "unknown")
}

// On shutdown, the leader must commit its pending entries before transferring leadership, or their
// outcome would be unknown. We slow down all but one follower so that only the successor has those
// entries at first.
func TestLeaderCommitsPendingWritesBeforeShuttingDown(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 5, NoLB: true, Faults: true, NodeArgs: stableLeaderArgs})
	leader := c.Leader()
	for _, p := range c.Followers()[1:] {
		p.InjectFault("slow 50ms")
	}

	w := startWorkload(c, leader.HTTP, loadgen.Profile{Writers: numWriters}) // unthrottled, to keep writes in flight
	w.waitForWrites(100)
	stopCleanly(t, leader)
	w.StopClients()

	rejected := 0
	for reason, n := range w.Total().Reasons {
		if strings.Contains(reason, "shutting_down") {
			rejected += n
		}
		if strings.HasPrefix(reason, "write: 5") && !notAppliedRE.MatchString(reason) {
			t.Errorf("a write failed with %q during the leader's shutdown, want it reported as not applied", reason)
		}
	}
	if rejected == 0 {
		t.Error("no write was rejected while the leader was stopping")
	}

	w.checkWrites()
}
