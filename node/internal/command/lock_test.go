package command_test

import (
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

// The tests in this file are subtests of TestKVAndLockCommandsWorkAgainstRunningCluster.

func testLockIsExclusive(t *testing.T, c *nodetest.Cluster) {
	first := start(t, c.URL, "lock", "--ttl", "1h", "turns", "--", "sh", "-c", "echo $DENGINE_LOCK_TOKEN; read line; exit 7")
	token := first.line()

	second := start(t, c.URL, "lock", "turns", "--wait", "1m", "--", "echo", "--ttl", "-h")
	start(t, c.URL, "kv", "get", "--etag", "locks/turns").wantExit(0, token+"\n")
	start(t, c.URL, "lock", "--wait", "50ms", "turns", "--", "echo", "overlap").wantExit(75, "")

	first.stdin.Close()
	first.wantExit(7, "")
	second.wantExit(0, "--ttl -h\n")
}

func testHolder(t *testing.T, c *nodetest.Cluster) {
	start(t, c.URL, "holder", "leader").wantExit(2, "")
	start(t, c.URL, "lock", "--value", strings.Repeat("x", 257), "leader", "--", "echo", "ran").wantExit(1, "")

	watch := start(t, c.URL, "holder", "--watch", "leader")
	wantLine := func(want string) {
		t.Helper()
		if got := watch.line(); got != want {
			t.Fatalf("holder --watch printed %q, want %q", got, want)
		}
	}

	wantLine("")
	for value, line := range map[string]string{"10.0.0.1:80": "10.0.0.1:80", "": `""`, "a\nb": `"a\nb"`} {
		holder := start(t, c.URL, "lock", "--value", value, "leader", "--", "cat")
		wantLine(line)
		start(t, c.URL, "holder", "leader").wantExit(0, line+"\n")

		holder.stdin.Close()
		holder.wantExit(0, "")
		wantLine("")
	}
}

// A holder that stops receiving responses kills its command within the TTL, even if the command
// ignores SIGTERM.
func testLockHolderPartitioned(t *testing.T, c *nodetest.Cluster) {
	var partitioned atomic.Bool
	flaky := startLossyProxy(t, c.URL, partitioned.Load)
	holder := start(t, flaky.URL, "lock", "--ttl", "4s", "cut", "--",
		"sh", "-c", "trap '' TERM; echo held; sleep 8; echo survived")
	holder.line()
	partitioned.Store(true)
	holder.wantExit(76, "")
}

func testLockKeyOverwritten(t *testing.T, c *nodetest.Cluster) {
	holder := start(t, c.URL, "lock", "--ttl", "4s", "away", "--",
		"sh", "-c", "trap 'echo TERM; exit' TERM; sleep 60 & echo held; wait")
	holder.line()
	start(t, c.URL, "kv", "put", "locks/away", "other").wantExit(0, "")
	holder.wantExit(76, "TERM\n")
	start(t, c.URL, "kv", "get", "locks/away").wantExit(0, "other")
}

// Neither the command nor its children outlive the lock process. For any signal but SIGKILL, the
// command gets a chance to clean up, even if it is suspended, and the lock is released.
func testLockSignals(t *testing.T, c *nodetest.Cluster) {
	harness.DefaultSignals(t)
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGKILL} {
		holder := start(t, c.URL, "lock", "--ttl", "1h", signal.String(), "--", "sh", "-c",
			"trap 'echo cleaned; exit 9' TERM; echo $$; sh -c 'echo $$; exec sleep 100' & wait")
		command, _ := strconv.Atoi(holder.line())
		child, _ := strconv.Atoi(holder.line())
		if command <= 1 {
			t.Fatalf("the command's PID = %d, want one above 1", command)
		}

		if signal == syscall.SIGQUIT {
			_ = syscall.Kill(command, syscall.SIGSTOP)
		}
		_ = holder.cmd.Process.Signal(signal)

		harness.Until(t, "the command's child to exit", func() bool { return !harness.Alive(child) })
		if signal == syscall.SIGKILL {
			holder.wantExit(-1, "")
			continue
		}
		holder.wantExit(9, "cleaned\n")
		start(t, c.URL, "kv", "get", "locks/"+signal.String()).wantExit(2, "")
	}
}

// A terminal suspends the whole job when any process in the pipeline touches it. If the lock
// process were suspended, the lock would expire while the command kept running.
func testLockTerminalSignals(t *testing.T, c *nodetest.Cluster) {
	holder := start(t, c.URL, "lock", "--ttl", "1h", "terminal", "--", "sh", "-c", "echo held; read line; exit 7")
	holder.line()

	for _, signal := range []syscall.Signal{syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU} {
		_ = holder.cmd.Process.Signal(signal)
	}
	holder.stdin.Close()
	harness.Until(t, "the lock process to exit", func() bool { return !harness.Alive(holder.cmd.Process.Pid) })
	holder.wantExit(7, "")
}

func testLockSecondSignal(t *testing.T, c *nodetest.Cluster) {
	holder := start(t, c.URL, "lock", "--ttl", "1h", "twice", "--", "sh", "-c", "trap '' TERM; echo $$; sleep 8; echo survived")
	pid, _ := strconv.Atoi(holder.line())

	harness.Until(t, "the command to exit", func() bool {
		if !harness.Alive(pid) {
			return true
		}
		_ = holder.cmd.Process.Signal(syscall.SIGTERM)
		return false
	})
	holder.wantExit(137, "")
	start(t, c.URL, "kv", "get", "locks/twice").wantExit(2, "")
}

// timeout(1) makes itself a process group leader, so it leaves the group that we put it in.
func testLockCommandCallsSetpgid(t *testing.T, c *nodetest.Cluster) {
	if _, err := harness.LookPath("timeout"); err != nil {
		harness.Skip(t, err)
	}
	holder := start(t, c.URL, "lock", "own", "--", "timeout", "100", "sh", "-c", "echo $$; exec sleep 100")
	child, _ := strconv.Atoi(holder.line())
	_ = holder.cmd.Process.Kill()
	harness.Until(t, "timeout's child to exit", func() bool { return !harness.Alive(child) })
}

// waitForCommandExit reads the PID that the holder's command prints, and waits until the holder has
// reaped that process.
func waitForCommandExit(t *testing.T, holder *process) {
	t.Helper()
	pid, err := strconv.Atoi(holder.line())
	if err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "the command to be reaped", func() bool { return syscall.Kill(pid, 0) != nil })
}

// A shell exits without waiting for a filter such as >(gzip >file). This one runs until its input
// is closed.
func testLockLetsFilterFinish(t *testing.T, c *nodetest.Cluster) {
	const script = `exec 3<&0; { cat <&3; "$0" kv put --if-locked filtered yes; } & echo $$; exit 5`
	var stderr harness.Buffer
	holder := startWithStderr(t, c.URL, &stderr, "lock", "--ttl", "1h", "filter", "--", "sh", "-c", script, os.Args[0])
	waitForCommandExit(t, holder)
	start(t, c.URL, "lock", "filter", "--", "echo", "overlap").wantExit(75, "")

	_, _ = io.WriteString(holder.stdin, "last line\n") // if the filter is gone, its output is missing below
	holder.stdin.Close()
	holder.wantExit(5, "last line\n")
	start(t, c.URL, "kv", "get", "filtered").wantExit(0, "yes")
	if got := stderr.String(); strings.Contains(got, "stopped") {
		t.Errorf("stderr = %q, want no report of stopped processes", got)
	}
}

// Lock must not report success for work that it stopped.
func testLockSignalEndsWait(t *testing.T, c *nodetest.Cluster) {
	for commandStatus, want := range map[string]int{"5": 5, "0": 143} {
		var stderr harness.Buffer
		holder := startWithStderr(t, c.URL, &stderr, "lock", "--ttl", "1h", "interrupted", "--",
			"sh", "-c", "{ sleep 100; echo survived; } & echo $$; exit "+commandStatus)
		waitForCommandExit(t, holder)

		_ = holder.cmd.Process.Signal(syscall.SIGTERM)
		holder.wantExit(want, "")
		start(t, c.URL, "kv", "get", "locks/interrupted").wantExit(2, "")
		if got, want := stderr.String(), "stopped the command's background processes"; !strings.Contains(got, want) {
			t.Errorf("stderr = %q, want it to contain %q", got, want)
		}
	}
}

func testLockLossEndsWait(t *testing.T, c *nodetest.Cluster) {
	holder := start(t, c.URL, "lock", "--ttl", "4s", "taken", "--",
		"sh", "-c", "{ sleep 8; echo survived; } & echo $$; exit 5")
	waitForCommandExit(t, holder)

	start(t, c.URL, "kv", "put", "locks/taken", "other").wantExit(0, "")
	holder.wantExit(76, "")
}

// After SIGTERM, the lock is held until a background process has cleaned up. That process fills stderr,
// which nobody reads, so lock cannot print its messages.
func testLockWaitsForProcessGroup(t *testing.T, c *nodetest.Cluster) {
	stderr, stderrWriter, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer stderr.Close()

	const child = `trap '"$0" kv put --if-locked whole late; exit' TERM; sh -c 'echo ready; exec yes >&2' & wait`
	holder := startWithStderr(t, c.URL, stderrWriter, "lock", "--ttl", "1h", "whole", "--",
		"sh", "-c", `sh -c "$1" "$0" & read line; echo $$; exit 5`, os.Args[0], child)
	stderrWriter.Close()
	holder.line()
	holder.stdin.Close()
	waitForCommandExit(t, holder)
	_ = holder.cmd.Process.Signal(syscall.SIGTERM)

	harness.Until(t, "the lock process to exit", func() bool { return !harness.Alive(holder.cmd.Process.Pid) })
	holder.wantExit(5, "")
	start(t, c.URL, "kv", "get", "whole").wantExit(0, "late")
	start(t, c.URL, "kv", "get", "locks/whole").wantExit(2, "")
}

// The lock is lost, but the command exits before the next renewal can detect that.
func testLockLossDetectedOnRelease(t *testing.T, c *nodetest.Cluster) {
	const script = `"$0" kv delete "$DENGINE_LOCK_KEY"; "$0" kv put --if-locked unnoticed 1; echo $?`
	start(t, c.URL, "lock", "--ttl", "1h", "unnoticed", "--", "sh", "-c", script, os.Args[0]).wantExit(76, "3\n")
}

func testLockCommandFailsToStart(t *testing.T, c *nodetest.Cluster) {
	start(t, c.URL, "lock", "--ttl", "1h", "missing", "--", filepath.Join(t.TempDir(), "missing")).wantExit(1, "")
	start(t, c.URL, "kv", "get", "locks/missing").wantExit(2, "")
}
