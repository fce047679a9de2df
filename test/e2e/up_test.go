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
type upCluster struct {
	*harness.Launcher
	t *testing.T
}

// stableLeaderUpArgs is the dengine-up equivalent of stableLeaderArgs.
var stableLeaderUpArgs = []string{"--node-arg=--heartbeat-timeout=2s"}

// startUpCluster starts dengine-up with stableLeaderUpArgs and waits for the cluster to be ready.
func startUpCluster(t *testing.T, args ...string) upCluster {
	t.Helper()
	return upCluster{harness.Up(t, append(args, stableLeaderUpArgs...)...), t}
}

// restart shuts the cluster down and starts it again with new arguments.
func (u upCluster) restart(args ...string) {
	u.t.Helper()
	u.Down()
	u.Start(append(args, stableLeaderUpArgs...)...)
	u.WaitReady()
}

// runExample runs one of the example commands that dengine-up prints at startup.
func (u upCluster) runExample(name string) string {
	u.t.Helper()
	return u.sh(u.Row(name))
}

// waitForOutput reruns a dengine-up subcommand until its output contains all of texts.
func (u upCluster) waitForOutput(args string, texts ...string) {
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
const exitNoLeader = 3

// sh runs a shell command.
func (u upCluster) sh(command string) string {
	u.t.Helper()
	return u.output(u.Shell(command))
}

// output runs cmd and returns its output. It fails the test on any error other than exitNoLeader.
func (u upCluster) output(cmd *exec.Cmd) string {
	u.t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil && cmd.ProcessState.ExitCode() != exitNoLeader {
		u.t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// run runs a dengine-up subcommand and returns its output.
func (u upCluster) run(args string) string {
	u.t.Helper()
	return u.output(u.Command(strings.Fields(args)...))
}

// Change a cluster's membership with dengine-up, check that it survives a restart, and then start a
// new cluster from a backup.
func TestLocalClusterSupportsMembershipChanges(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	u := startUpCluster(t, "--nodes", "1", "--data-dir", data)
	u.runExample("write")
	wantContains := func(out string, texts ...string) {
		t.Helper()
		for _, text := range texts {
			if !strings.Contains(out, text) {
				t.Errorf("output does not contain %q:\n%s", text, out)
			}
		}
	}

	wantContains(u.run("add"),
		"n2 may join the cluster", "n2 was started with an empty data directory", "n2 has caught up and is now a voter")
	u.waitForOutput("status", "2 of 2 voters running", "n1: its settings list only itself")
	wantContains(u.run("add n4"), "n4 has caught up and is now a voter")

	// The change must complete even if the client that requested it disconnects.
	cmd := u.Command("add")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	u.WaitForLine("n3 may join the cluster")
	_ = cmd.Process.Signal(os.Interrupt)
	_ = cmd.Wait() // fails unless the change finished before the signal
	u.WaitForLine("n3 has caught up and is now a voter")
	u.waitForOutput("status", "4 of 4 voters running, 3 needed for a majority")

	u.run("pause n1") // dengine-up tries n1 first, so it will have to fall back
	u.run("wait")     // for a new leader
	wantContains(u.run("remove n4"), "n4 was removed")
	u.run("resume n1")
	wantContains(u.run("add n4"), "n4 has caught up and is now a voter")

	wantContains(u.run("remove n1"), "n1 was removed from the cluster", "was stopped", filepath.Join(data, "n1"))
	u.waitForOutput("status", "3 of 3 voters running, 2 needed for a majority")
	wantContains(u.run("replace n2"), "was stopped", "the old data directory of n2 is now ", "n2 has caught up and is now a voter")

	u.run("kill n3")
	if err := os.RemoveAll(filepath.Join(data, "n3")); err != nil {
		t.Fatal(err)
	}
	wantContains(u.run("start n3"), "n3 was started")
	u.waitForOutput("status", "3 of 3 voters running")

	u.restart("--nodes", "5", "--data-dir", data)
	u.waitForOutput("status", "5 of 5 voters running", "n1 ", "n2 ", "n3 ", "n4 ", "n5 ")

	wantContains(u.sh(fmt.Sprintf("%s/dengine-node backup --at %s/n2 --out %s/backup", harness.Programs(t), data, dir)), ": 1 key\n")
	u.restart("--nodes", "1", "--restore", filepath.Join(dir, "backup"))
	harness.Eventually(t, "the restored value", func() error {
		if out := u.runExample("read"); !strings.Contains(out, `{"value":"alice"}`) {
			return errors.New(out)
		}
		return nil
	})
	u.Down()
}

// With --tls, every port must require TLS and the printed example commands must work with either
// balancer.
func TestLocalClusterWithTLSRejectsPlaintext(t *testing.T) {
	t.Parallel()
	for _, balancer := range []string{"dengine", "haproxy"} {
		t.Run(balancer, func(t *testing.T) {
			t.Parallel()
			u := startUpCluster(t, "--tls", "--nodes", "1", "--lb", balancer)
			u.runExample("write")
			if out := u.runExample("read"); !strings.Contains(out, `{"value":"alice"}`) {
				t.Errorf("read over TLS returned %s, want the value alice", out)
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
				t.Errorf("'dengine-up add' did not report that n2 became a voter:\n%s", out)
			}
			if out := u.run("load --for 1s"); !strings.Contains(out, "all applied exactly once") {
				t.Errorf("'dengine-up load' did not report that all writes were applied exactly once:\n%s", out)
			}
			u.Down()
		})
	}
}

// HAProxy must verify each node against the node's own name, whichever host the client asked for.
// Before HAProxy 3.4, this passes even without the sni option.
func TestHAProxyWithTLSServesEveryHostName(t *testing.T) {
	t.Parallel()
	if _, err := harness.LookPath("haproxy"); err != nil {
		harness.Skip(t, err)
	}

	for _, balancer := range []string{"haproxy", "haproxy-plain"} {
		t.Run(balancer, func(t *testing.T) {
			t.Parallel()
			u := startUpCluster(t, "--tls", "--nodes", "1", "--lb", balancer, "--allowed-hosts", "db.test")

			for _, host := range []string{"localhost", "127.0.0.1", "db.test"} {
				status := u.sh(u.Row("write") + " --silent --output /dev/null --write-out '%{http_code}' --header 'Host: " + host + "'")
				if status != "200" {
					t.Errorf("write to %s: status = %s, want 200", host, status)
				}
			}
			u.Down()
		})
	}
}
