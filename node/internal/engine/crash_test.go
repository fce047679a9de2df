package engine_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// A leader that fails does not transfer leadership. It closes its sockets, and the kernel then refuses
// connections to its port. To the other nodes this is a crash, even if the program continues to run.
func TestFailedLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	followers := c.others(l)
	awaitMetric := func(line string, nodes int) {
		t.Helper()
		harness.Eventually(t, line, func() error {
			found := 0
			for _, f := range followers {
				found += strings.Count(c.do("GET", c.health(f, "/metrics"), "").body, "\n"+line+"\n")
			}
			if found != nodes {
				return fmt.Errorf("%d nodes report it, want %d", found, nodes)
			}
			return nil
		})
	}
	awaitMetric("dengine_node_watching 1", 2)
	term := c.nodes[l].Report().Term
	failed := c.nodes[l]
	c.nodes[l] = nil
	failed.Fail(errors.New("the disk is on fire"))
	if err := failed.Close(); err != nil {
		t.Log(err) // a node that has failed does not wait long for raft
	}
	if next := c.nodes[c.leader()].Report().Term; next != term+1 {
		t.Errorf("the next leader has term %d, want %d", next, term+1)
	}
	awaitMetric("dengine_node_crash_elections_total 1", 1)
	runtime.KeepAlive(failed) // otherwise, the garbage collector could close sockets that the node has left open
}

// A node rejects the request for support of a node that is no voter.
func TestOnlyVotersGetSupport(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	if err := c.nodes[0].AskForSupport("n9"); err == nil || !strings.Contains(err.Error(), "not a voter") {
		t.Errorf("an unknown node gets the error %v, want one that says that it is not a voter", err)
	}
}
