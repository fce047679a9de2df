package main_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// newLauncher returns a launcher whose cluster has not been started.
func notStarted(t *testing.T) *harness.Launcher {
	t.Helper()
	return harness.NewLauncher(t, harness.Programs(t))
}

// status is the subset of the "status --json" output that the tests use.
type status struct {
	Leader   string
	Quorum   struct{ OK bool }
	Nodes    []struct{ PID int }
	Balancer struct{ PID int }
}

func statusOf(t *testing.T, p *harness.Launcher) status {
	t.Helper()
	out, errs, code := p.Ask("status", "--json")
	var s status
	if err := json.Unmarshal([]byte(out), &s); err != nil || (code == 0) != (s.Quorum.OK && s.Leader != "") {
		t.Fatalf("status --json: got exit %d, %v, want JSON, and exit 0 exactly if there is a quorum and a leader:\n%s", code, err, errs)
	}
	return s
}

// childPIDs returns the PID of the balancer, followed by the PIDs of the nodes.
func pidsOf(t *testing.T, p *harness.Launcher) []int {
	s := statusOf(t, p)
	out := []int{s.Balancer.PID}
	for _, n := range s.Nodes {
		out = append(out, n.PID)
	}
	return out
}

// wantCleanedUp checks that the given processes have exited and that no temporary files remain.
func wantNothingLeft(t *testing.T, p *harness.Launcher, pids []int) {
	t.Helper()
	for _, pid := range pids {
		if harness.Lives(pid) {
			t.Errorf("process %d is still running", pid)
		}
	}

	filepath.WalkDir(p.Dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() || strings.Contains(path, "dengine-up-") {
			t.Errorf("%s was not removed", path)
		}
		return nil
	})
}
