package consensus_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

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
