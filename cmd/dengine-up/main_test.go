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

// notStarted returns a launcher without a cluster.
func notStarted(t *testing.T) *harness.Launcher {
	t.Helper()
	return harness.NewLauncher(t, harness.Programs(t))
}

// status has the fields of the JSON status that the tests need.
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

// pidsOf returns the process ids of the balancer and of the nodes.
func pidsOf(t *testing.T, p *harness.Launcher) []int {
	s := statusOf(t, p)
	out := []int{s.Balancer.PID}
	for _, n := range s.Nodes {
		out = append(out, n.PID)
	}
	return out
}

// wantNothingLeft fails if processes or temporary data are left.
func wantNothingLeft(t *testing.T, p *harness.Launcher, pids []int) {
	t.Helper()
	for _, pid := range pids {
		if harness.Lives(pid) {
			t.Errorf("process %d is left", pid)
		}
	}
	filepath.WalkDir(p.Dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() || strings.Contains(path, "dengine-up-") {
			t.Errorf("%s is left", path)
		}
		return nil
	})
}
