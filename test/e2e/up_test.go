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

// up is a running dengine-up.
type up struct {
	t      *testing.T
	path   string
	offset string
	env    []string
	cmd    *exec.Cmd
	done   chan error
	out    harness.Buffer
}

// calm has the same setting as patient, as an argument for dengine-up.
var calm = []string{"--node-arg=--heartbeat-timeout=2s"}

// startUp runs dengine-up, and waits until it has printed its table of commands.
func startUp(t *testing.T, args ...string) *up {
	t.Helper()
	return restartUp(t, &up{
		path: filepath.Join(harness.Programs(t), "dengine-up"), offset: fmt.Sprint(harness.FreeOffset(t, 9, 8080, 9081, 10001)),
		env: append(os.Environ(), "TMPDIR="+t.TempDir(), "XDG_RUNTIME_DIR="),
	}, args...)
}

// restartUp runs dengine-up again, with the ports and the environment of an instance that has ended.
func restartUp(t *testing.T, before *up, args ...string) *up {
	t.Helper()
	u := &up{t: t, path: before.path, offset: before.offset, env: before.env, done: make(chan error, 1)}
	u.cmd = exec.Command(u.path, append([]string{"--port-offset", u.offset}, args...)...)
	u.cmd.Env, u.cmd.Stdout, u.cmd.Stderr = u.env, &u.out, &u.out
	if err := u.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { u.done <- u.cmd.Wait() }()
	t.Cleanup(func() {
		_ = u.cmd.Process.Kill() // if the test has not stopped it
		if t.Failed() {
			t.Logf("dengine-up printed:\n%s", u.out.String())
		}
	})
	u.says("end everything")
	return u
}

// says waits until dengine-up has printed a line that matches, and returns the line.
func (u *up) says(pattern string) string {
	u.t.Helper()
	re := regexp.MustCompile("(?m)^.*" + pattern + ".*$")
	var line string
	harness.Eventually(u.t, "dengine-up to print "+pattern, func() error {
		if line = re.FindString(u.out.String()); line == "" {
			return fmt.Errorf("it printed:\n%s", u.out.String())
		}
		return nil
	})
	return line
}

// pasted runs the command in a row of the table.
func (u *up) pasted(name string) string {
	u.t.Helper()
	line := u.says("^  " + name + "  ")
	return u.sh(strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(line), name)))
}

// eventually repeats a command of dengine-up until its output contains all texts.
func (u *up) eventually(args string, texts ...string) {
	u.t.Helper()
	harness.Eventually(u.t, fmt.Sprintf("%q from %s", texts, args), func() error {
		out := u.run(args)
		for _, text := range texts {
			if !strings.Contains(out, text) {
				return fmt.Errorf("no %q in:\n%s", text, out)
			}
		}
		return nil
	})
}

// down stops dengine-up, and checks that it succeeds.
func (u *up) down() {
	u.t.Helper()
	u.run("down")
	if err := <-u.done; err != nil {
		u.t.Errorf("dengine-up ended with %v, want exit 0", err)
	}
}

// noLeader is the exit code of "status" while no node leads, which may happen on a busy machine.
const noLeader = 3

// sh runs a shell command.
func (u *up) sh(command string) string {
	u.t.Helper()
	cmd := exec.Command("sh", "-c", command)
	cmd.Env = u.env
	out, err := cmd.CombinedOutput()
	if err != nil && cmd.ProcessState.ExitCode() != noLeader {
		u.t.Fatalf("%s: %v\n%s", command, err, out)
	}
	return string(out)
}

// run runs a command of dengine-up.
func (u *up) run(args string) string {
	u.t.Helper()
	return u.sh(u.path + " " + args + " --port-offset " + u.offset)
}

// TestUpMembers changes the members of a cluster with dengine-up. The next start finds the same members. Then another
// cluster starts from a backup.
func TestUpMembers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	u := startUp(t, append([]string{"--nodes", "1", "--data-dir", data}, calm...)...)
	u.pasted("write")
	has := func(out string, texts ...string) {
		t.Helper()
		for _, text := range texts {
			if !strings.Contains(out, text) {
				t.Errorf("no %q in:\n%s", text, out)
			}
		}
	}
	has(u.run("add"), "n2 may join the cluster", "n2 was started with an empty data directory", "n2 has caught up and votes")
	u.eventually("status", "2 of 2 voters run", "n1: its settings name only itself")
	has(u.run("add n4"), "n4 has caught up and votes")
	cmd := exec.Command(u.path, "add", "--port-offset", u.offset) // dengine-up finishes the change after this client has disconnected
	cmd.Env = u.env
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	u.says("n3 may join the cluster")
	_ = cmd.Process.Signal(os.Interrupt)
	_ = cmd.Wait() // an error, unless the change was finished before the signal
	u.says("n3 has caught up and votes")
	u.eventually("status", "4 of 4 voters run, 3 are a majority")

	u.run("pause n1") // dengine-up sends requests to n1 first, which does not respond
	u.run("wait")     // until another node leads
	has(u.run("remove n4"), "n4 was removed")
	u.run("resume n1")
	has(u.run("add n4"), "n4 has caught up and votes")

	has(u.run("remove n1"), "n1 was removed from the cluster", "was stopped", filepath.Join(data, "n1"))
	u.eventually("status", "3 of 3 voters run, 2 are a majority")
	has(u.run("replace n2"), "was stopped", "the old data directory of n2 is now ", "n2 has caught up and votes")
	u.run("kill n3")
	if err := os.RemoveAll(filepath.Join(data, "n3")); err != nil {
		t.Fatal(err)
	}
	has(u.run("start n3"), "n3 was started")
	u.eventually("status", "3 of 3 voters run")
	u.down()
	u = restartUp(t, u, append([]string{"--nodes", "5", "--data-dir", data}, calm...)...)
	u.eventually("status", "5 of 5 voters run", "n1 ", "n2 ", "n3 ", "n4 ", "n5 ")
	has(u.sh(fmt.Sprintf("%s/dengine-node backup --at %s/n2 --out %s/backup", harness.Programs(t), data, dir)), ": 1 key\n")
	u.down()
	u = restartUp(t, u, append([]string{"--nodes", "1", "--restore", filepath.Join(dir, "backup")}, calm...)...)
	harness.Eventually(t, "the restored value", func() error {
		if out := u.pasted("read"); !strings.Contains(out, `{"value":"alice"}`) {
			return errors.New(out)
		}
		return nil
	})
	u.down()
}

// With --tls, all ports require TLS, and the printed commands work, behind each balancer.
func TestUpTLS(t *testing.T) {
	t.Parallel()
	for _, balancer := range []string{"dengine", "haproxy"} {
		t.Run(balancer, func(t *testing.T) {
			t.Parallel()
			u := startUp(t, append([]string{"--tls", "--nodes", "1", "--lb", balancer}, calm...)...)
			u.pasted("write")
			if out := u.pasted("read"); !strings.Contains(out, `{"value":"alice"}`) {
				t.Errorf("read: got %s, want the value alice", out)
			}
			address := regexp.MustCompile(`localhost:\d+`).FindString(u.says("^  read  "))
			if out := u.sh("curl -s http://" + address + "/kv/username || true"); strings.Contains(out, "alice") || balancer == "dengine" && !strings.Contains(out, "https_only") {
				t.Errorf("without TLS: got %s, want no value, and https_only from dengine's balancer", out)
			}
			if out := u.run("add"); !strings.Contains(out, "n2 has caught up and votes") {
				t.Errorf("add: got %s, want that n2 has caught up and votes", out)
			}
			if out := u.run("load --for 1s"); !strings.Contains(out, "each is there, once") {
				t.Errorf("load: got %s, want that each write is there once", out)
			}
			u.down()
		})
	}
}
