package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/test/harness"
)

// stableLeaderArgs are node flags that prevent spurious elections on a busy machine.
var stableLeaderArgs = []string{"--heartbeat-timeout", "2s"}

// nodeStatus is the subset of a node's /status response that these tests use.
type nodeStatus struct {
	healthcheck.Report
	Now      time.Time
	Warnings []string
	Disk     struct {
		Stuck  bool
		Stalls int
	}
	Log struct{ Last uint64 }
}

// waitForStatus waits until p's status satisfies cond.
func waitForStatus(c *harness.Cluster, p *harness.Process, what string, cond func(nodeStatus) bool) {
	c.T.Helper()
	harness.Eventually(c.T, p.Name+" "+what, func() error {
		var s nodeStatus
		if err := c.GetJSON(p, healthcheck.PathStatus, harness.WaitTimeout, &s); err != nil {
			return err
		}
		if !cond(s) {
			return fmt.Errorf("status is %+v", s)
		}
		return nil
	})
}

// A hung disk on a follower must not block writes. A leader with a hung disk must be replaced,
// report the reason, and rejoin as a follower once the disk recovers.
func TestHungDiskDoesNotBlockCluster(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Faults: true})
	w := startLoad(c, c.Frontend, 0)
	w.waitForWrites(100)

	follower := c.Followers()[0]
	follower.InjectFault("hang")
	waitForStatus(c, follower, "to report a hung disk", func(s nodeStatus) bool { return s.Disk.Stuck })
	w.waitForWrites(100)
	follower.HealFaults()
	c.WaitReady()
	if n := w.Total(); n.Errors > 0 {
		t.Errorf("writes failed while a follower's disk was hung: %+v", n)
	}

	old := c.Leader()
	term := mustRole(c, old).Term
	old.InjectFault("hang")
	waitForNewPrimary(c, old, term)
	waitForStatus(c, old, "to report a hung disk", func(s nodeStatus) bool {
		return !s.Primary && s.Disk.Stuck && strings.Contains(s.Reason, "the disk is not responding")
	})
	resp := c.Do(http.MethodPut, "http://"+old.HTTP+"/kv/refused", "v")
	wantOutcome(t, "write to the hung node", resp, http.StatusServiceUnavailable, "not-applied")
	if stuck, err := c.Metric(old, "dengine_node_disk_stuck"); err != nil || stuck != 1 {
		t.Errorf("with a hung disk, the metric dengine_node_disk_stuck = %v, %v; want 1", stuck, err)
	}
	w.waitForWrites(100)

	old.HealFaults()
	waitForStatus(c, old, "to become a follower", func(s nodeStatus) bool {
		return s.Role == healthcheck.RoleFollower && s.Term > term && s.Leader.ID != "" && !s.Disk.Stuck && s.Disk.Stalls > 0
	})
	c.WaitReady()
	w.waitForWrites(100)

	w.checkFailures(1)
	w.checkWrites()
	for _, message := range []string{"disk is stalled", "disk is responding again"} {
		if !strings.Contains(old.Log(), message) {
			t.Errorf("%s's log does not contain %q", old.Name, message)
		}
	}
}

// A node must exit on a disk error, after logging the file, the error and how to recover.
func TestNodeExitsOnDiskError(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true, Faults: true})

	for fault, message := range map[string]string{"error": "input/output error", "enospc": "free up space"} {
		leader := c.Leader()
		leader.InjectFault(fault)
		c.Put("a", fault)
		wantFatalExit(t, leader, "cannot write to log", leader.Dir, message, "then restart the node")
		leader.HealFaults()
		leader.Start()
		c.WaitReady()
	}

	// Now fail the write that persists the term during an election. Left to itself, raft would
	// panic.
	c.Put("a", "v")
	leader, followers := c.Leader(), c.Followers()
	for _, p := range followers {
		p.InjectFault("error")
	}
	leader.Kill()

	var dead *harness.Process
	harness.Eventually(t, "a candidate or a voter to exit", func() error {
		for _, p := range followers {
			if !p.Running() {
				dead = p
				return nil
			}
		}
		return errors.New("both are still running")
	})
	wantFatalExit(t, dead, "cannot write to log", dead.Dir, "input/output error", "then restart the node")

	for _, p := range followers {
		p.HealFaults()
	}
	for _, p := range c.Nodes { // the other follower may also have exited
		if !p.Running() {
			p.Start()
		}
	}
	c.WaitReady()
	if resp := c.Do(http.MethodGet, "http://"+c.Leader().HTTP+"/kv/a", ""); strings.TrimSpace(resp.Body) != `{"value":"v"}` {
		t.Errorf("GET after the restart returned %+v, want a response with the value \"v\"", resp)
	}
}

// wantFatalExit checks that p exits with code 1, without panicking, and that it logged each of
// texts during its last run.
func wantFatalExit(t *testing.T, p *harness.Process, texts ...string) {
	t.Helper()
	if code := p.Wait(); code != 1 {
		t.Errorf("%s exited with code %d, want 1", p.Name, code)
	}

	log := p.RunLog()
	for _, text := range texts {
		if !strings.Contains(log, text) {
			t.Errorf("%s's log does not contain %q", p.Name, text)
		}
	}
	if strings.Contains(log, "panic") || strings.Contains(log, "goroutine ") {
		t.Errorf("%s panicked", p.Name)
	}
}

func TestReleaseBuildOmitsFaultInjection(t *testing.T) {
	t.Parallel()
	const symbol = "readFaults"
	for _, p := range []struct {
		dir  string
		want bool
	}{{harness.Programs(t), false}, {harness.FaultyPrograms(t), true}} {
		program, err := os.ReadFile(filepath.Join(p.dir, "dengine-node"))
		if err != nil {
			t.Fatal(err)
		}
		if got := bytes.Contains(program, []byte(symbol)); got != p.want {
			t.Errorf("%s/dengine-node contains fault injection code (%s): got %v, want %v", p.dir, symbol, got, p.want)
		}
	}
}
