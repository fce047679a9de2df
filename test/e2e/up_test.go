package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// upCluster wraps a running dengine-up with helpers that fail the test if a command fails.
type up struct {
	*harness.Launcher
	t *testing.T
}

// stableLeaderUpArgs is the dengine-up equivalent of stableLeaderArgs.
var calm = []string{"--node-arg=--heartbeat-timeout=2s"}

// startUpCluster starts dengine-up with stableLeaderUpArgs and waits for the cluster to be ready.
func startUp(t *testing.T, args ...string) up {
	t.Helper()
	return up{harness.Up(t, append(args, calm...)...), t}
}

// restart shuts the cluster down and starts it again with new arguments.
func (u up) restart(args ...string) {
	u.t.Helper()
	u.Down()
	u.Start(append(args, calm...)...)
	u.AwaitReady()
}

// runExample runs one of the example commands that dengine-up prints at startup.
func (u up) pasted(name string) string {
	u.t.Helper()
	return u.sh(u.Row(name))
}

// waitForOutput reruns a dengine-up subcommand until its output contains all of texts.
func (u up) eventually(args string, texts ...string) {
	u.t.Helper()
	harness.Eventually(u.t, fmt.Sprintf("%q from %s", texts, args), func() error {
		out := u.run(args)
		for _, text := range texts {
			if !strings.Contains(out, text) {
				return fmt.Errorf("output does not contain %q:\n%s", text, out)
			}
		}
		return nil
	})
}

// exitNoLeader is the exit code of "dengine-up status" when there is no leader, which can happen on
// a busy machine.
const noLeader = 3

// sh runs a shell command.
func (u up) sh(command string) string {
	u.t.Helper()
	return u.output(u.Shell(command))
}

// output runs cmd and returns its output. It fails the test on any error other than exitNoLeader.
func (u up) output(cmd *exec.Cmd) string {
	u.t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil && cmd.ProcessState.ExitCode() != noLeader {
		u.t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// run runs a dengine-up subcommand and returns its output.
func (u up) run(args string) string {
	u.t.Helper()
	return u.output(u.Command(strings.Fields(args)...))
}

// Change a cluster's membership with dengine-up, check that it survives a restart, and then start a
// new cluster from a backup.
func TestUpMembers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	u := startUp(t, "--nodes", "1", "--data-dir", data)
	u.pasted("write")
	has := func(out string, texts ...string) {
		t.Helper()
		for _, text := range texts {
			if !strings.Contains(out, text) {
				t.Errorf("output does not contain %q:\n%s", text, out)
			}
		}
	}

	has(u.run("add"),
		"n2 may join the cluster", "n2 was started with an empty data directory", "n2 has caught up and is now a voter")
	u.eventually("status", "2 of 2 voters running", "n1: its settings list only itself")
	has(u.run("add n4"), "n4 has caught up and is now a voter")

	// The change must complete even if the client that requested it disconnects.
	cmd := u.Command("add")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	u.AwaitLine("n3 may join the cluster")
	_ = cmd.Process.Signal(os.Interrupt)
	_ = cmd.Wait() // fails unless the change finished before the signal
	u.AwaitLine("n3 has caught up and is now a voter")
	u.eventually("status", "4 of 4 voters running, 3 needed for a majority")

	u.run("pause n1") // dengine-up tries n1 first, so it will have to fall back
	u.run("wait")     // for a new leader
	has(u.run("remove n4"), "n4 was removed")
	u.run("resume n1")
	has(u.run("add n4"), "n4 has caught up and is now a voter")

	has(u.run("remove n1"), "n1 was removed from the cluster", "was stopped", filepath.Join(data, "n1"))
	u.eventually("status", "3 of 3 voters running, 2 needed for a majority")
	has(u.run("replace n2"), "was stopped", "the old data directory of n2 is now ", "n2 has caught up and is now a voter")

	u.run("kill n3")
	if err := os.RemoveAll(filepath.Join(data, "n3")); err != nil {
		t.Fatal(err)
	}
	has(u.run("start n3"), "n3 was started")
	u.eventually("status", "3 of 3 voters running")

	u.restart("--nodes", "5", "--data-dir", data)
	u.eventually("status", "5 of 5 voters running", "n1 ", "n2 ", "n3 ", "n4 ", "n5 ")

	has(u.sh(fmt.Sprintf("%s/dengine-node backup --at %s/n2 --out %s/backup", harness.Programs(t), data, dir)), ": 1 key\n")
	u.restart("--nodes", "1", "--restore", filepath.Join(dir, "backup"))
	harness.Eventually(t, "the restored value", func() error {
		if out := u.pasted("read"); !strings.Contains(out, `{"value":"alice"}`) {
			return errors.New(out)
		}
		return nil
	})
	u.Down()
}

// With --tls, every port must require TLS and the printed example commands must work with either
// balancer.
func TestUpTLS(t *testing.T) {
	t.Parallel()
	for _, balancer := range []string{"dengine", "haproxy"} {
		t.Run(balancer, func(t *testing.T) {
			t.Parallel()
			u := startUp(t, "--tls", "--nodes", "1", "--lb", balancer)
			u.pasted("write")
			if out := u.pasted("read"); !strings.Contains(out, `{"value":"alice"}`) {
				t.Errorf("read: got %s, want the value alice", out)
			}

			address := regexp.MustCompile(`localhost:\d+`).FindString(u.Row("read"))
			out := u.sh("curl -s http://" + address + "/kv/username || true")
			if strings.Contains(out, "alice") {
				t.Errorf("plaintext read returned the value, want it rejected: %s", out)
			}
			if balancer == "dengine" && !strings.Contains(out, "https_only") {
				t.Errorf("plaintext read = %q, want an https_only error", out)
			}

			if out := u.run("add"); !strings.Contains(out, "n2 has caught up and is now a voter") {
				t.Errorf("add did not report that n2 became a voter:\n%s", out)
			}
			if out := u.run("load --for 1s"); !strings.Contains(out, "all applied exactly once") {
				t.Errorf("load did not report that all writes were applied exactly once:\n%s", out)
			}
			u.Down()
		})
	}
}
