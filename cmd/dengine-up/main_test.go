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
func newLauncher(t *testing.T) *harness.Launcher {
	t.Helper()
	return harness.NewLauncher(t, harness.Programs(t))
}

// runCommand runs dengine-up with args, checks its exit code and returns its output.
func runCommand(t *testing.T, up *harness.Launcher, wantCode int, args ...string) (stdout, stderr string) {
	t.Helper()
	stdout, stderr, code := up.Run(args...)
	if code != wantCode {
		t.Errorf("%q: exit code = %d, want %d\nstdout: %s\nstderr: %s", args, code, wantCode, stdout, stderr)
	}
	return stdout, stderr
}

func wantContains(t *testing.T, what, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Errorf("%s = %q, want it to contain %q", what, got, want)
	}
}

func wantPrefix(t *testing.T, what, got, want string) {
	t.Helper()
	if !strings.HasPrefix(got, want) {
		t.Errorf("%s = %q, want prefix %q", what, got, want)
	}
}

func wantEmpty(t *testing.T, what, got string) {
	t.Helper()
	if got != "" {
		t.Errorf("%s = %q, want it to be empty", what, got)
	}
}

func decodeJSON(t *testing.T, text string, v any) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), v); err != nil {
		t.Errorf("decoding %q: %v", text, err)
	}
}

// status is the subset of the "status --json" output that the tests use.
type status struct {
	Leader   string
	Quorum   struct{ OK bool }
	Nodes    []struct{ PID int }
	Balancer struct{ PID int }
}

func fetchStatus(t *testing.T, up *harness.Launcher) status {
	t.Helper()
	out, stderr, code := up.Run("status", "--json")
	var s status
	if err := json.Unmarshal([]byte(out), &s); err != nil {
		t.Fatalf("decoding the output of status --json: %v\n%s", err, stderr)
	}

	if writable := s.Quorum.OK && s.Leader != ""; writable != (code == 0) {
		t.Fatalf("status --json exited with %d (quorum: %t, leader: %q), want 0 exactly when there is a quorum and a leader\n%s",
			code, s.Quorum.OK, s.Leader, stderr)
	}
	return s
}

// childPIDs returns the PID of the balancer, followed by the PIDs of the nodes.
func childPIDs(t *testing.T, up *harness.Launcher) []int {
	t.Helper()
	s := fetchStatus(t, up)
	pids := []int{s.Balancer.PID}
	for _, n := range s.Nodes {
		pids = append(pids, n.PID)
	}
	return pids
}

// wantCleanedUp checks that the given processes have exited and that no temporary files remain.
func wantCleanedUp(t *testing.T, up *harness.Launcher, pids []int) {
	t.Helper()
	for _, pid := range pids {
		if harness.Alive(pid) {
			t.Errorf("process %d is still running after the cluster stopped", pid)
		}
	}

	_ = filepath.WalkDir(up.Dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() || strings.Contains(path, "dengine-up-") {
			t.Errorf("temporary file or directory %s was not removed", path)
		}
		return nil
	})
}
