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

// patient has settings that keep the leader on a busy machine.
var patient = []string{"--heartbeat-timeout", "2s"}

// nodeStatus has the fields of a node's /status that tests read.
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

// awaitStatus waits until the status of a node meets a condition.
func awaitStatus(c *harness.Cluster, p *harness.Process, what string, is func(nodeStatus) bool) {
	c.T.Helper()
	harness.Eventually(c.T, p.Name+" "+what, func() error {
		var s nodeStatus
		if err := c.Ask(p, healthcheck.PathStatus, harness.Patience, &s); err != nil || !is(s) {
			return fmt.Errorf("%+v, %w", s, err)
		}
		return nil
	})
}

// No write waits for a follower whose disk hangs. A leader whose disk hangs is replaced, reports why it does not lead,
// and follows when the disk responds again.
func TestLeaderWithHungDiskUnderLoad(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Faults: true})
	w := startLoad(c, c.Front, 0)
	w.progress(100)
	follower := c.Followers()[0]
	follower.Fault("hang")
	awaitStatus(c, follower, "to report that its disk hangs", func(s nodeStatus) bool { return s.Disk.Stuck })
	w.progress(100)
	follower.HealFaults()
	c.WaitReady()
	if n := w.Total(); n.Errors > 0 {
		t.Errorf("writes failed while the disk of a follower hung: %+v", n)
	}

	old := c.Leader()
	term := roleOf(c, old).Term
	old.Fault("hang")
	nextPrimary(c, old, term)
	awaitStatus(c, old, "to report that its disk hangs", func(s nodeStatus) bool {
		return !s.Primary && s.Disk.Stuck && strings.Contains(s.Reason, "the disk is not responding")
	})
	if a := c.Do(http.MethodPut, "http://"+old.HTTP+"/kv/refused", "v"); a.Status != http.StatusServiceUnavailable || a.Header.Get("Dengine-Outcome") != "not-applied" {
		t.Errorf("a write to the hung node: got %+v, want 503 with outcome not-applied", a)
	}
	if stuck, err := c.Metric(old, "dengine_node_disk_stuck"); err != nil || stuck != 1 {
		t.Errorf("dengine_node_disk_stuck is %v, %v, want 1", stuck, err)
	}
	w.progress(100)
	old.HealFaults()
	awaitStatus(c, old, "to follow", func(s nodeStatus) bool {
		return s.Role == healthcheck.RoleFollower && s.Term > term && s.Leader.ID != "" && !s.Disk.Stuck && s.Disk.Stalls > 0
	})
	c.WaitReady()
	w.progress(100)
	w.checkFailures(1)
	w.checkWrites()
	for _, message := range []string{"disk is stalled", "disk is responding again"} {
		if !strings.Contains(old.Log(), message) {
			t.Errorf("the log of %s does not contain %q", old.Name, message)
		}
	}
}

// A node whose disk fails exits, and logs the file, the error and what to do. The second part covers the term, which
// raft writes in an election: raft panics if it cannot write the term.
func TestDiskFails(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{NoLB: true, Faults: true})
	for fault, message := range map[string]string{"error": "input/output error", "enospc": "free up space"} {
		leader := c.Leader()
		leader.Fault(fault)
		c.Put("a", fault)
		exitsWith(t, leader, "cannot write to log", leader.Dir, message, "then restart the node")
		leader.HealFaults()
		leader.Start()
		c.WaitReady()
	}

	c.Put("a", "v")
	leader, followers := c.Leader(), c.Followers()
	for _, p := range followers {
		p.Fault("error")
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
		return errors.New("both run")
	})
	exitsWith(t, dead, "cannot write to log", dead.Dir, "input/output error", "then restart the node")
	for _, p := range followers {
		p.HealFaults()
	}
	for _, p := range c.Nodes { // the second follower may have exited too
		if !p.Running() {
			p.Start()
		}
	}
	c.WaitReady()
	if a := c.Do(http.MethodGet, "http://"+c.Leader().HTTP+"/kv/a", ""); strings.TrimSpace(a.Body) != `{"value":"v"}` {
		t.Errorf("after all nodes were started again: got %+v, want the value v", a)
	}
}

// exitsWith checks that a node exits with code 1, that its log since the last start contains all texts, and that it did
// not panic.
func exitsWith(t *testing.T, p *harness.Process, texts ...string) {
	t.Helper()
	if code := p.Wait(); code != 1 {
		t.Errorf("%s exits with code %d, want 1", p.Name, code)
	}
	log := p.RunLog()
	for _, text := range texts {
		if !strings.Contains(log, text) {
			t.Errorf("the log of %s does not contain %q", p.Name, text)
		}
	}
	if strings.Contains(log, "panic") || strings.Contains(log, "goroutine ") {
		t.Errorf("%s panicked", p.Name)
	}
}

// Released programs do not contain the code that injects faults for tests.
func TestFaultsAreNotBuiltIn(t *testing.T) {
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
			t.Errorf("%s: contains %s: got %v, want %v", p.dir, symbol, got, p.want)
		}
	}
}
