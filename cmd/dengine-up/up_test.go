package main_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

func TestChildProcessesExitWhenLauncherIsKilled(t *testing.T) {
	t.Parallel()
	up := harness.Up(t, "--nodes", "5")
	pids := childPIDs(t, up)
	if _, stderr, code := up.Run("pause", "n2"); code != 0 { // paused processes must be killed too
		t.Fatalf("pausing n2: exit code = %d (stderr %q), want 0", code, stderr)
	}

	up.Signal(syscall.SIGKILL)
	harness.Until(t, "all processes to exit", func() bool {
		return !slices.ContainsFunc(pids, harness.Alive)
	})
	up.Wait()
	_, stderr := runCommand(t, up, 1, "status")
	wantContains(t, "status after SIGKILL: stderr", stderr, "no dengine-up is running")

	// The next run can reuse the ports, and cleans up the leftover temporary directory.
	leftovers, _ := filepath.Glob(filepath.Join(up.Dir, "dengine-up-*"))
	if len(leftovers) != 1 {
		t.Fatalf("temporary directories left after SIGKILL = %v, want one", leftovers)
	}
	up.Start()
	up.WaitReady()
	if _, err := os.Stat(leftovers[0]); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("temporary file or directory %s was not removed", leftovers[0])
	}
}

func TestSignalsStopClusterCleanly(t *testing.T) {
	t.Parallel()
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		t.Run(sig.String(), func(t *testing.T) {
			t.Parallel()
			harness.DefaultSignals(t)
			up := harness.Up(t)
			pids := childPIDs(t, up)

			up.Signal(sig)
			if code := up.Wait(); code != 0 {
				t.Errorf("dengine-up exited with code %d after the signal, want 0; stderr: %q", code, up.Stderr)
			}
			wantCleanedUp(t, up, pids)
			wantEmpty(t, "stderr", up.Stderr.String())
		})
	}
}

func TestSecondCtrlCKillsNodesImmediately(t *testing.T) {
	t.Parallel()
	up := harness.Up(t, "--node-cmd", harness.StubbornNodeCommand(t))
	s := fetchStatus(t, up)
	pids := childPIDs(t, up)

	signalledAt := time.Now()
	up.Signal(syscall.SIGTERM)
	harness.Until(t, "shutdown to start", func() bool { return strings.Contains(up.Stdout.String(), " stopping\n") })

	// Duplicate signals count as one. Both timeout(1) and a closing terminal send them. On a busy
	// machine, it may already be too late for SIGTERM to be treated as a duplicate.
	if time.Since(signalledAt) < 800*time.Millisecond {
		up.Signal(syscall.SIGTERM)
	}
	up.Signal(syscall.SIGHUP)

	harness.Until(t, "the balancer to exit", func() bool { return !harness.Alive(s.Balancer.PID) })
	harness.Until(t, "the duplicate signal window to pass", func() bool { return time.Since(signalledAt) > 1500*time.Millisecond })
	if !harness.Alive(s.Nodes[1].PID) {
		t.Error("a node that ignores SIGTERM was killed before the second Ctrl-C")
	}

	up.Signal(os.Interrupt)
	if !harness.Within(8*time.Second, func() bool { return !up.Running() }) { // well within the 45s grace period
		t.Fatal("dengine-up did not exit within 8s of the second Ctrl-C")
	}
	if code := up.Wait(); code != 0 {
		t.Errorf("dengine-up exited with code %d after the second Ctrl-C, want 0", code)
	}
	wantCleanedUp(t, up, pids)
}

func TestDownCommandStopsCluster(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)
	pids := childPIDs(t, up)

	if out, _ := runCommand(t, up, 0, "down"); out != "cluster stopped\n" {
		t.Errorf("the down command printed %q, want %q", out, "cluster stopped\n")
	}
	wantCleanedUp(t, up, pids)
	if code := up.Wait(); code != 0 {
		t.Errorf("dengine-up exited with code %d after the down command, want 0", code)
	}

	_, stderr := runCommand(t, up, 1, "status")
	want := fmt.Sprintf("dengine-up: no dengine-up is running with --port-offset %d; start one with: %s --port-offset %[1]d\n",
		up.Offset, up.Path)
	wantPrefix(t, "status after down: stderr", stderr, want)
}

// The cluster shuts down when its output pipe is closed, as in "dengine-up | head".
func TestClusterStopsWhenStdoutIsClosed(t *testing.T) {
	t.Parallel()
	up := newLauncher(t)
	cmd := up.Command()
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	up.StartCommand(cmd)

	lines := bufio.NewScanner(out)
	for lines.Scan() && !strings.Contains(lines.Text(), "(or Ctrl-C here)") {
	}
	pids := childPIDs(t, up)

	out.Close()
	harness.Until(t, "a kill to trigger more output", func() bool { _, _, code := up.Run("kill", "leader"); return code == 0 })
	up.Wait()
	wantCleanedUp(t, up, pids)
}

func TestFailoverIsReportedOnOneLine(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)
	before := len(up.Stdout.String())

	out, _ := runCommand(t, up, 0, "kill", "leader")
	leader, _, ok := strings.Cut(out, " (pid ")
	if !ok {
		t.Errorf("`kill leader` printed %q, want the node's name and PID", out)
	}
	if got := strings.Count(out, "\n"); got != 1 {
		t.Errorf("`kill leader` printed %d lines, want 1:\n%s", got, out)
	}

	// On a busy machine there may be several elections, and one that takes more than a second
	// produces an extra event.
	event := regexp.MustCompile(`(?m)^[0-9:]+ ` + leader + ` was killed by .dengine-up kill leader.; ` +
		`(no leader yet\n[0-9:]+ )?n[1-3] is the leader in term \d+; no leader for .+$`)
	harness.Until(t, "the failover event", func() bool { return event.MatchString(up.Stdout.String()[before:]) })
	if n := strings.Count(up.Stdout.String()[before:], leader+" was killed"); n != 1 {
		t.Errorf("got %d events about the killed leader, want 1: %s", n, up.Stdout.String()[before:])
	}

	// The output includes a command that restarts the node.
	_, restartCmd, _ := strings.Cut(strings.TrimSpace(out), "start it again with: ")
	restarted, err := up.Shell(restartCmd).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", restartCmd, err, restarted)
	}
	wantPrefix(t, "output of "+restartCmd, string(restarted), leader+" was started")
}

func TestExampleCommandsInStartupBannerSucceed(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)

	for _, row := range []struct{ name, want string }{
		{"write", "200"},
		{"read", `{"value":"alice"}`},
		{"show status", "is the leader in term"},
		{"crash the leader", "was killed"},
		{"bring it back", "was started"},
	} {
		line := up.Row(row.name)
		var out []byte
		var err error
		works := func() bool {
			out, err = up.Shell(line).Output()
			return err == nil && strings.Contains(string(out), row.want)
		}

		if row.name == "show status" {
			// Poll, because the leader may not respond in time on a busy machine.
			harness.Until(t, "the status to show a leader", works)
		} else if !works() {
			t.Errorf("%s: got output %q and error %v, want output containing %q", line, out, err, row.want)
		}
	}
}

func TestEventsArePrintedAsJSON(t *testing.T) {
	t.Parallel()
	up := harness.Up(t, "--json")

	up.Run("kill", "leader")
	harness.Until(t, "a leader change", func() bool {
		return !up.Running() || strings.Contains(up.Stdout.String(), `"event":"leader"`)
	})
	up.Run("down")
	up.Wait()

	var kinds []string
	for line := range strings.Lines(up.Stdout.String()) {
		var e struct{ Event string }
		decodeJSON(t, line, &e)
		if e.Event != "no_leader" {
			kinds = append(kinds, e.Event)
		}
	}

	// Ignore repeated and no_leader events. On a busy machine there may be several elections, or
	// one that takes more than a second.
	if got := strings.Join(slices.Compact(kinds), " "); got != "ready leader stopping stopped" {
		t.Errorf("sequence of JSON events = [%s], want [ready leader stopping stopped]", got)
	}
}

func TestStatusAndLogsCommandsWorkOnRunningCluster(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)
	harness.Until(t, "a status with a leader", func() bool { // a busy machine can briefly lose its leader
		out, _, code := up.Run("status")
		return code == 0 && strings.HasPrefix(out, "NAME ") &&
			strings.Count(out, "  running  ") == 4 && strings.Contains(out, "3 of 3 voters running")
	})

	out, _ := runCommand(t, up, 0, "logs", "n1", "-n", "1")
	wantContains(t, "logs: stdout", out, `node="n1"`)

	watch := up.Command("status", "--watch")
	output := &harness.Buffer{}
	watch.Stdout = output
	if err := watch.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "the status to refresh", func() bool { return strings.Count(output.String(), "NAME ") >= 2 })
	if err := watch.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	if err := watch.Wait(); err != nil {
		t.Errorf("`status --watch` exited with %v after Ctrl-C, want exit code 0", err)
	}
}

// --json works both before and after the subcommand, and the exit code of status indicates whether
// the cluster is accepting writes.
func TestCommandsReportLossOfQuorum(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)
	probe := func(port int) int {
		_, _, code := up.Run("probe", fmt.Sprintf("localhost:%d", port+up.Offset))
		return code
	}
	harness.Until(t, "probes of n3 and the balancer to succeed", func() bool { return probe(10003) == 0 && probe(8088) == 0 })

	for _, name := range []string{"n1", "n2"} {
		out, _ := runCommand(t, up, 0, "--json", "kill", name)
		var result struct{ Message string }
		decodeJSON(t, out, &result)
		wantPrefix(t, "--json kill: message", result.Message, name+" (pid ")
	}

	// The cluster has now lost its majority.
	out, stderr := runCommand(t, up, 3, "--json", "status")
	wantEmpty(t, "--json status: stderr", stderr)
	var s status
	decodeJSON(t, out, &s)
	if s.Quorum.OK {
		t.Error("the status command reported a quorum with only 1 of 3 voters running")
	}

	out, stderr = runCommand(t, up, 3, "status")
	wantContains(t, "status: stdout", out, "1 of 3 voters running, no majority (2 needed)")
	wantEmpty(t, "status: stderr", stderr)

	_, stderr = runCommand(t, up, 1, "wait", "--timeout", "2s")
	wantContains(t, "wait: stderr", stderr, "not ready after 2s (--timeout): ")
	wantContains(t, "wait: stderr", stderr, "1 of 3 voters running")
	harness.Until(t, "probes of n3 and the balancer to fail", func() bool { return probe(10003) == 1 && probe(8088) == 1 })

	_, stderr = runCommand(t, up, 1, "partition", "n1")
	wantContains(t, "partition without relays: stderr", stderr, "start one with --faults")

	waitCmd := up.Command("wait", "--timeout", "1m")
	if err := waitCmd.Start(); err != nil {
		t.Fatal(err)
	}

	out, _ = runCommand(t, up, 0, "logs", "-n", "1", "n3", "--json")
	var line struct{ Process string }
	decodeJSON(t, out, &line)
	if line.Process != "n3" {
		t.Errorf("`logs --json` printed a line from process %q, want n3", line.Process)
	}

	// Restoring the majority unblocks the wait command.
	runCommand(t, up, 0, "start", "n1")
	if err := waitCmd.Wait(); err != nil {
		t.Errorf("the wait command exited with %v after the quorum was restored, want exit code 0", err)
	}
	harness.Until(t, "a status with exit code 0", func() bool { _, _, code := up.Run("status"); return code == 0 })
}

// Starting a second cluster on the same ports fails with an error that lists the first one. If
// dengine-up is suspended, subcommands explain how to resume it.
func TestLauncherErrorsSuggestAFix(t *testing.T) {
	t.Parallel()
	up := harness.Up(t)

	_, stderr := runCommand(t, up, 1)
	advice := regexp.MustCompile(`the ports are in use by another process; stop the running cluster with the down command, ` +
		`or start another one:\n  .*dengine-up.* --port-offset \d+\nyour running clusters:\n`)
	if !advice.MatchString(stderr) {
		t.Errorf("starting a second cluster on the same ports: stderr = %q, want a match for %q", stderr, advice)
	}

	up.Signal(syscall.SIGSTOP) // simulate Ctrl-Z
	want := fmt.Sprintf("kill -CONT %d", up.PID())
	harness.Until(t, "status to suggest kill -CONT", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		cmd := up.Command("status")
		statusCmd := exec.CommandContext(ctx, cmd.Path, cmd.Args[1:]...)
		statusCmd.Env = cmd.Env
		out, err := statusCmd.CombinedOutput()
		return err != nil && strings.Contains(string(out), want)
	})

	up.Signal(syscall.SIGCONT)
	up.Down()
}

// A client can disconnect from the control socket at any point without affecting the cluster.
func TestDisconnectingFromControlSocketDoesNotAffectCluster(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(harness.ShortTempDir(t), "socket")
	up := harness.Up(t, "--socket", socket)
	before := childPIDs(t, up)

	follow := up.Command("logs", "-f")
	output := &harness.Buffer{}
	follow.Stdout = output
	if err := follow.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "a log line", func() bool { return strings.Contains(output.String(), " info ") })
	if err := follow.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	if err := follow.Wait(); err != nil {
		t.Errorf("`logs -f` exited with %v after Ctrl-C, want exit code 0", err)
	}

	const request = "GET /logs?n=1&follow=true HTTP/1.1\r\nHost: x\r\n\r\n"
	for _, sent := range []string{"", "GET /stat", request, request + "G"} {
		c, err := net.Dial("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close() // the first three clients stay connected without reading
		if _, err := io.WriteString(c, sent); err != nil {
			t.Fatal(err)
		}

		// The extra byte keeps the server from noticing the disconnect, so it will write to a
		// closed connection.
		if sent == request+"G" {
			if _, err := c.Read(make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			c.Close()
		}
	}

	// Restart a node to generate log lines for the clients that are following the logs.
	runCommand(t, up, 0, "restart", "n2")
	after := childPIDs(t, up)
	for i, name := range []string{"lb", "n1", "n2", "n3"} {
		if got, want := before[i] != after[i], name == "n2"; got != want {
			t.Errorf("after `restart n2`: PID of %s changed = %t, want %t", name, got, want)
		}
	}

	up.Down()
	wantCleanedUp(t, up, after)
}

func TestInvalidCommandLinesAreRejected(t *testing.T) {
	t.Parallel()
	up := newLauncher(t)
	for _, tc := range []struct {
		args    []string
		wantErr string
	}{
		{[]string{"--nodes", "4"}, "4 nodes: must be 1, 3, 5 or 7"},
		{[]string{"--lb", "nginx"}, `balancer "nginx"`},
		{[]string{"--allowed-hosts", "db:8080"}, "without a scheme, a port"},
		{[]string{"--public", "--lb", "none"}, "omit --public or --lb"},
		{[]string{"probe"}, "missing address"},
		{[]string{"--bogus"}, "bogus"},
		{[]string{"--nodes", "x"}, `invalid value "x" for flag -nodes`},
		{[]string{"kv", "get", "x"}, "see dengine-node kv"},
		{[]string{"backup", "--out", "file"}, "see dengine-node backup"},
		{[]string{"explode"}, `unknown command "explode"`},
		{[]string{"stauts", "--watch"}, `unknown command "stauts"; did you mean status?`},
		{[]string{"up", "-d"}, "dengine-up alone starts the cluster"},
		{[]string{"--datadir", "log"}, "did you mean --data-dir?"},
		{[]string{"status", "--datadir", "x"}, "did you mean --data-dir?"},
		{[]string{"status", "--node", "5"}, "see dengine-up status --help"},
		{[]string{"kill"}, "usage: kill NAME   (n1, n2, …, lb, leader"},
		{[]string{"kill", "n1", "n2"}, "usage: kill NAME"},
		{[]string{"remove"}, "usage: remove NAME   (n1, n2, …)"},
		{[]string{"add", "n4", "n5"}, "usage: add [NAME]   (n1 to n7"},
		{[]string{"slow", "n1", "--by", "5"}, "see dengine-up slow --help"},
		{[]string{"load", "--at", "nowhere"}, "--at nowhere: must be HOST:PORT"},
		{[]string{"kill", "n1"}, "no dengine-up is running"},
		{[]string{"status"}, "no dengine-up is running"},
		{[]string{"logs"}, "no dengine-up is running"},
		{[]string{"logs", "-n", "-1"}, "--lines -1"},
		{[]string{"down", "n1"}, "down applies to the whole cluster"},
		{[]string{"load"}, "no dengine-up is running"},
		{[]string{"load", "shop"}, `path "shop": must start with /`},
		{[]string{"load", "/a", "/b"}, "load takes at most one path but got 2"},
		{[]string{"wait", "--timeout", "100ms"}, "not ready after 100ms (--timeout): no dengine-up is running"},
		{[]string{"load", "--writers", "0"}, "0 writers: must be between 1"},
		{[]string{"load", "--for", "-1s"}, "--for -1s: must not be negative"},
		{[]string{"demo", "--json"}, "load --json"},
		{[]string{"logs", "--data-dir", "x"}, "no dengine-up is running with --data-dir "},
		{[]string{"--nodes", "5", "status"}, `--nodes does not apply to "status"`},
		{[]string{"--lb-bin", "/nowhere/lb"}, "--lb-bin /nowhere/lb"},
		{[]string{"--socket", "/"}, "--socket /: "},
	} {
		out, stderr := runCommand(t, up, 1, tc.args...)

		command := strings.Join(tc.args, " ")
		wantEmpty(t, command+": stdout", out)
		wantPrefix(t, command+": stderr", stderr, "dengine-up: ")
		wantContains(t, command+": stderr", stderr, tc.wantErr)
	}
}

func TestHelpAndVersionArePrinted(t *testing.T) {
	t.Parallel()
	up := newLauncher(t)

	out, stderr := runCommand(t, up, 0, "--help")
	wantEmpty(t, "--help: stderr", stderr)
	for _, word := range []string{
		"--nodes", "--data-dir", "--port-offset", "--wait", "--log-level", "--json", "--lb", "--socket", "--node-arg",
		"status", "kill", "resume", "logs", "down",
	} {
		if !strings.Contains(out, word) {
			t.Errorf("--help does not mention %s", word)
		}
	}

	out, stderr = runCommand(t, up, 0, "--version")
	wantEmpty(t, "--version: stderr", stderr)
	wantPrefix(t, "--version: stdout", out, "dengine-up version ")
	wantContains(t, "--version: stdout", out, runtime.Version())
}

func TestLauncherExitsWithCode1IfNodeFailsToStart(t *testing.T) {
	t.Parallel()
	var up *harness.Launcher
	for range 5 { // retry in case another test grabs one of the ports
		up = newLauncher(t)
		up.Start("--node-arg=--bogus")
		if code := up.Wait(); code != 1 {
			t.Errorf("dengine-up exited with code %d when a node failed to start, want 1", code)
		}
		if !strings.Contains(up.Stderr.String(), "in use") {
			break
		}
	}

	want := regexp.MustCompile(`^dengine-up: n[1-3] exited \(code 1\) while starting; last lines of output:\n(.*\n)*.*-bogus`)
	if got := up.Stderr.String(); !want.MatchString(got) {
		t.Errorf("stderr after a node failed to start = %q, want a match for %q", got, want)
	}
	wantCleanedUp(t, up, nil)
}

// Under nohup, the cluster keeps running after its terminal is closed.
func TestClusterSurvivesHangupUnderNohup(t *testing.T) {
	t.Parallel()
	up := newLauncher(t)
	plain := up.Command()
	cmd := exec.Command("nohup", plain.Args...)
	cmd.Env = plain.Env
	up.StartCommand(cmd)
	up.WaitReady()

	up.Signal(syscall.SIGHUP)

	runCommand(t, up, 0, "restart", "n2")
	if regexp.MustCompile(`(?m)^[0-9:]+ stopping$`).MatchString(up.Stdout.String()) {
		t.Errorf("dengine-up is stopping after SIGHUP under nohup, want it to keep running:\n%s", up.Stdout)
	}
}
