package command_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

func TestLockFollowsWholeJob(t *testing.T) {
	for _, program := range []string{"timeout", "setsid", "bash"} {
		if _, err := harness.LookPath(program); err != nil {
			harness.Skip(t, err)
		}
	}

	cluster := nodetest.Start(t, nil)
	for name, test := range map[string]func(*testing.T, *nodetest.Cluster){
		"it names and waits for another process group": testLockWaitsForOtherGroup,
		"signals reach another process group":          testLockSignalsOtherGroup,
		"the job dies with the guard":                  testLockGuardKilled,
		"a signal to the parent stops the job":         testLockSignalFromCommand,
		"signals reach another session":                testLockSignalsOtherSession,
		"another session dies with the guard":          testLockGuardKilledWithOtherSession,
		"setsid as the command keeps the lock":         testLockHoldsForSetsid,
		"it waits for an orphan in another session":    testLockWaitsForOrphanInOtherSession,
		"su does not cut the grace period short":       testLockSparesSu,
		"a nested job in its own session is killed":    testLockKillsNestedSession,
		"it survives the loss of its program file":     testLockProgramReplaced,
		"a daemon is left alone":                       testLockLeavesDaemon,
		"it does not wait for its own filter":          testLockIgnoresInheritedChild,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, cluster)
		})
	}
}

// pid reads a process ID from p's output. That process is killed at the end of the test.
func (p *process) pid() int {
	p.t.Helper()
	pid, err := strconv.Atoi(p.line())
	if err != nil {
		p.t.Fatal(err)
	}

	found, _ := os.FindProcess(pid) // never fails on Unix
	p.t.Cleanup(func() { _ = found.Kill() })
	return pid
}

func testLockWaitsForOtherGroup(t *testing.T, c *nodetest.Cluster) {
	var stderr harness.Buffer
	holder := startWithStderr(t, c.URL, &stderr, "lock", "--ttl", "1h", "named", "--",
		"sh", "-c", `exec 3<&0; timeout 100 sh -c 'echo $$; exec cat <&3' &`)
	notice := fmt.Sprintf("cat (pid %d)", holder.pid())
	harness.Until(t, "lock to name "+notice, func() bool { return strings.Contains(stderr.String(), notice) })
	start(t, c.URL, "lock", "named", "--", "echo", "overlap").wantExit(75, "")

	_, _ = io.WriteString(holder.stdin, "last line\n")
	holder.stdin.Close()
	holder.wantExit(0, "last line\n")
	start(t, c.URL, "kv", "get", "locks/named").wantExit(2, "")
}

// The worker is an orphan, and has neither the command's process group nor its environment.
func testLockSignalsOtherGroup(t *testing.T, c *nodetest.Cluster) {
	const script = `(env -i PATH="$PATH" timeout 100 sh -c 'echo $$; exec sleep 100 >&- 2>&-' &); read line`
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		holder := start(t, c.URL, "lock", "--ttl", "1h", signal.String(), "--", "sh", "-c", script)
		worker := holder.pid()

		_ = holder.cmd.Process.Signal(signal)
		if signal == syscall.SIGKILL {
			harness.Until(t, "the worker to exit", func() bool { return !harness.Alive(worker) })
			continue
		}

		harness.Until(t, "the lock process to exit", func() bool { return !harness.Alive(holder.cmd.Process.Pid) })
		if harness.Alive(worker) {
			t.Error("the worker is still running after the lock was released")
		}
	}
}

func testLockGuardKilled(t *testing.T, c *nodetest.Cluster) {
	holder := start(t, c.URL, "lock", "--ttl", "1h", "unguarded", "--",
		"sh", "-c", `echo $PPID; timeout 100 sh -c 'echo $$; exec sleep 100'; true`)
	guard, worker := holder.pid(), holder.pid()

	_ = syscall.Kill(guard, syscall.SIGKILL)
	harness.Until(t, "the lock process to exit", func() bool { return !harness.Alive(holder.cmd.Process.Pid) })
	if harness.Alive(worker) {
		t.Fatal("the worker is still running after the lock was released")
	}
	holder.wantExit(1, "")
	start(t, c.URL, "kv", "get", "locks/unguarded").wantExit(2, "")
}

// The worker outlives its parent, because it ignores SIGTERM.
func testLockSignalsOtherSession(t *testing.T, c *nodetest.Cluster) {
	const worker = `trap 'echo terminated' TERM; echo $$; for i in $(seq 100); do sleep 1 & wait; done`
	holder := start(t, c.URL, "lock", "--ttl", "1h", "session", "--", "setsid", "-w", "sh", "-c", worker)
	pid := holder.pid()

	_ = holder.cmd.Process.Signal(syscall.SIGTERM)
	if got := holder.line(); got != "terminated" {
		t.Fatalf("output = %q, want %q", got, "terminated")
	}

	_ = holder.cmd.Process.Signal(syscall.SIGINT)
	harness.Until(t, "the lock process to exit", func() bool { return !harness.Alive(holder.cmd.Process.Pid) })
	if harness.Alive(pid) {
		t.Error("the worker is still running after the lock was released")
	}
}

func testLockGuardKilledWithOtherSession(t *testing.T, c *nodetest.Cluster) {
	holder := start(t, c.URL, "lock", "--ttl", "1h", "unguarded session", "--",
		"sh", "-c", `echo $PPID; exec setsid -w sh -c 'echo $$; exec sleep 100'`)
	guard, worker := holder.pid(), holder.pid()

	_ = syscall.Kill(guard, syscall.SIGKILL)
	harness.Until(t, "the lock process to exit", func() bool { return !harness.Alive(holder.cmd.Process.Pid) })
	if harness.Alive(worker) {
		t.Error("the worker is still running after the lock was released")
	}
}

// setsid forks and exits if it leads a process group, which would lose the job's exit status too.
func testLockHoldsForSetsid(t *testing.T, c *nodetest.Cluster) {
	start(t, c.URL, "lock", "--ttl", "1h", "setsid", "--", "setsid", "sh", "-c", "exit 7").wantExit(7, "")

	holder := start(t, c.URL, "lock", "--ttl", "1h", "setsid", "--", "setsid", "sh", "-c", "echo $$; exec sleep 100 >&- 2>&-")
	worker := holder.pid()
	start(t, c.URL, "lock", "setsid", "--", "echo", "overlap").wantExit(75, "")

	_ = holder.cmd.Process.Signal(syscall.SIGTERM)
	holder.wantExit(143, "")
	if harness.Alive(worker) {
		t.Error("the worker is still running after the lock was released")
	}
}

// This leaves the same processes as "su -c 'job &'", and doesn't need root.
func testLockWaitsForOrphanInOtherSession(t *testing.T, c *nodetest.Cluster) {
	var stderr harness.Buffer
	holder := startWithStderr(t, c.URL, &stderr, "lock", "--ttl", "1h", "orphan", "--",
		"setsid", "-w", "sh", "-c", `exec 3<&0; cat <&3 & echo $!`)
	notice := fmt.Sprintf("cat (pid %d)", holder.pid())
	harness.Until(t, "lock to name "+notice, func() bool { return strings.Contains(stderr.String(), notice) })
	start(t, c.URL, "lock", "orphan", "--", "echo", "overlap").wantExit(75, "")

	holder.stdin.Close()
	holder.wantExit(0, "")
}

// If su receives SIGTERM, from lock or by way of timeout, it kills its child two seconds later.
func testLockSparesSu(t *testing.T, c *nodetest.Cluster) {
	if _, err := harness.LookPath("su"); err != nil {
		harness.Skip(t, err)
	}
	if os.Geteuid() != 0 {
		harness.Skip(t, "su only runs without a password as root")
	}

	const worker = `trap 'sleep 3; echo cleaned up; exit 7' TERM; sh -c 'echo $$; exec sleep 100' & wait`
	su := []string{"su", "root", "-s", "/bin/sh", "-c", worker}
	for name, wrapper := range map[string][]string{
		"su alone":                      nil,
		"su under timeout":              {"timeout", "100"},
		"su under timeout --foreground": {"timeout", "--foreground", "100"},
		"su in a script under timeout":  {"timeout", "100", "sh", "-c", `trap : TERM; "$@"; exit`, "sh"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			holder := start(t, c.URL, slices.Concat([]string{"lock", "--ttl", "1h", name, "--"}, wrapper, su)...)
			holder.pid()

			_ = holder.cmd.Process.Signal(syscall.SIGTERM)
			holder.wantExit(7, "cleaned up\n")
		})
	}
}

// To the outer lock, the inner command looks like a daemon that the inner guard has adopted.
func testLockKillsNestedSession(t *testing.T, c *nodetest.Cluster) {
	holder := start(t, c.URL, "lock", "--ttl", "1h", "outer session", "--", os.Args[0], "lock", "--ttl", "1h", "inner session", "--",
		"setsid", "sh", "-c", `sh -c 'echo $$; exec sleep 100' & wait`)
	worker := holder.pid()

	_ = holder.cmd.Process.Kill()
	harness.Until(t, "the worker to exit", func() bool { return !harness.Alive(worker) })
}

func testLockProgramReplaced(t *testing.T, c *nodetest.Cluster) {
	holder := start(t, c.URL, "lock", "--ttl", "1h", "replaced", "--", "sh", "-c", "echo held; read line; exit 0")
	holder.line()

	// Let cp write the copy, or a concurrent fork could keep it open and make it unusable.
	program := filepath.Join(t.TempDir(), "program")
	if out, err := exec.CommandContext(t.Context(), "cp", os.Args[0], program).CombinedOutput(); err != nil {
		t.Fatalf("cp: %v: %s", err, out)
	}
	var out harness.Buffer
	waiter := exec.CommandContext(t.Context(), program, "lock", "--wait", "1m", "replaced", "--", "echo", "ran")
	waiter.Env, waiter.Stdout, waiter.Stderr = childEnv(c.URL), &out, &out
	if err := waiter.Start(); err != nil {
		t.Fatal(err)
	}

	if err := errors.Join(os.Remove(program), os.WriteFile(program, []byte("half of a new version"), 0o600)); err != nil {
		t.Fatal(err)
	}
	holder.stdin.Close()
	if err := waiter.Wait(); err != nil {
		t.Errorf("lock: %v", err)
	}
	if got := out.String(); got != "ran\n" {
		t.Errorf("output = %q, want %q", got, "ran\n")
	}
}

func testLockSignalFromCommand(t *testing.T, c *nodetest.Cluster) {
	start(t, c.URL, "lock", "--ttl", "1h", "parent", "--", "sh", "-c", "kill $PPID; read line").wantExit(143, "")
}

func testLockLeavesDaemon(t *testing.T, c *nodetest.Cluster) {
	const script = `pid=$(setsid -f sh -c 'echo $$; exec sleep 100 >&- 2>&-'); echo $pid; read line; exit 0`
	for _, interrupted := range []bool{false, true} {
		holder := start(t, c.URL, "lock", "--ttl", "1h", "daemon", "--", "sh", "-c", script)
		daemon := holder.pid()

		if interrupted {
			_ = holder.cmd.Process.Signal(syscall.SIGTERM)
			holder.wantExit(143, "")
		} else {
			holder.stdin.Close()
			holder.wantExit(0, "")
		}
		if !harness.Alive(daemon) {
			t.Errorf("the daemon did not outlive lock (interrupted: %t)", interrupted)
		}
	}
}

// The filter is a child of the lock process, and only exits after it.
func testLockIgnoresInheritedChild(t *testing.T, c *nodetest.Cluster) {
	cmd := exec.CommandContext(t.Context(), "timeout", "60", "bash", "-c", `exec "$0" lock inherited -- echo ran > >(cat)`, os.Args[0])
	cmd.Env = childEnv(c.URL)

	out, err := cmd.Output()
	if err != nil {
		t.Errorf("lock: %v", err)
	}
	if want := "ran\n"; string(out) != want {
		t.Errorf("output = %q, want %q", out, want)
	}
}
