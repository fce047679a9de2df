package main_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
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

func TestKillNineLeavesNoProcess(t *testing.T) {
	t.Parallel()
	p := harness.Up(t, "--nodes", "5")
	pids := pidsOf(t, p)
	if _, errs, code := p.Ask("pause", "n2"); code != 0 { // paused processes must be killed too
		t.Fatalf("pause n2: got exit %d, %q, want exit 0", code, errs)
	}

	p.Signal(syscall.SIGKILL)
	harness.Until(t, "all processes to exit", func() bool {
		for _, pid := range pids {
			if harness.Lives(pid) {
				return false
			}
		}
		return true
	})
	p.Wait()
	if _, errs, code := p.Ask("status"); code != 1 || !strings.Contains(errs, "no dengine-up is running") {
		t.Errorf("status afterwards: got exit %d, %q, want exit 1 because no dengine-up is running", code, errs)
	}

	// The next run can reuse the ports, and cleans up the leftover temporary directory.
	left, _ := filepath.Glob(filepath.Join(p.Dir, "dengine-up-*"))
	if len(left) != 1 {
		t.Fatalf("temporary directories: got %v, want one", left)
	}
	p.Start()
	p.AwaitReady()
	if _, err := os.Stat(left[0]); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%s was not removed", left[0])
	}
}

func TestSignalsEndEverything(t *testing.T) {
	t.Parallel()
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		t.Run(sig.String(), func(t *testing.T) {
			t.Parallel()
			harness.DefaultSignals(t)
			p := harness.Up(t)
			pids := pidsOf(t, p)

			p.Signal(sig)
			if code := p.Wait(); code != 0 {
				t.Errorf("exit code = %d, want 0; stderr: %q", code, p.Stderr)
			}
			wantNothingLeft(t, p, pids)
			if p.Stderr.String() != "" {
				t.Errorf("stderr: got %q, want nothing", p.Stderr)
			}
		})
	}
}

func TestSecondCtrlCKillsAtOnce(t *testing.T) {
	t.Parallel()
	p := harness.Up(t, "--node-cmd", harness.StubbornNode(t))
	s := statusOf(t, p)
	pids := pidsOf(t, p)

	asked := time.Now()
	p.Signal(syscall.SIGTERM)
	harness.Until(t, "shutdown to start", func() bool { return strings.Contains(p.Stdout.String(), " stopping\n") })

	// Duplicate signals count as one. Both timeout(1) and a closing terminal send them. On a busy
	// machine, it may already be too late for SIGTERM to be treated as a duplicate.
	if time.Since(asked) < 800*time.Millisecond {
		p.Signal(syscall.SIGTERM)
	}
	p.Signal(syscall.SIGHUP)

	harness.Until(t, "the balancer to exit", func() bool { return !harness.Lives(s.Balancer.PID) })
	harness.Until(t, "the duplicate signal window to pass", func() bool { return time.Since(asked) > 1500*time.Millisecond })
	if !harness.Lives(s.Nodes[1].PID) {
		t.Error("a node that ignores SIGTERM was killed before the second Ctrl-C")
	}

	p.Signal(os.Interrupt)
	if !harness.Within(8*time.Second, func() bool { return !p.Running() }) { // well within the 45s grace period
		t.Fatal("dengine-up did not exit within 8s of the second Ctrl-C")
	}
	if code := p.Wait(); code != 0 {
		t.Errorf("second Ctrl-C: got exit %d, want exit 0", code)
	}
	wantNothingLeft(t, p, pids)
}

func TestDown(t *testing.T) {
	t.Parallel()
	p := harness.Up(t)
	pids := pidsOf(t, p)
	if out, errs, code := p.Ask("down"); code != 0 || out != "cluster stopped\n" {
		t.Errorf("down: got exit %d, stdout %q, stderr %q, want exit 0 and that cluster stopped", code, out, errs)
	}
	wantNothingLeft(t, p, pids)
	if code := p.Wait(); code != 0 {
		t.Errorf("dengine-up after down: got exit %d, want exit 0", code)
	}
	_, errs, code := p.Ask("status")
	if want := fmt.Sprintf("dengine-up: no dengine-up is running with --port-offset %d; start one with: %s --port-offset %[1]d\n", p.Offset, p.Path); code != 1 || !strings.HasPrefix(errs, want) {
		t.Errorf("status after down: got exit %d, %q, want exit 1 and %q", code, errs, want)
	}
}

// The cluster shuts down when its output pipe is closed, as in "dengine-up | head".
func TestClosedOutput(t *testing.T) {
	t.Parallel()
	p := notStarted(t)
	cmd := p.Command()
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	p.StartCommand(cmd)

	lines := bufio.NewScanner(out)
	for lines.Scan() && !strings.Contains(lines.Text(), "(or Ctrl-C here)") {
	}
	pids := pidsOf(t, p)

	out.Close()
	harness.Until(t, "a kill to trigger more output", func() bool { _, _, code := p.Ask("kill", "leader"); return code == 0 })
	p.Wait()
	wantNothingLeft(t, p, pids)
}

func TestFailoverIsOneLine(t *testing.T) {
	t.Parallel()
	p := harness.Up(t)
	before := len(p.Stdout.String())
	out, errs, code := p.Ask("kill", "leader")
	leader, _, named := strings.Cut(out, " (pid ")
	if code != 0 || !named || strings.Count(out, "\n") != 1 {
		t.Errorf("kill leader: got exit %d, stdout %q, stderr %q, want exit 0 and one line with the name and the pid", code, out, errs)
	}

	// On a busy machine there may be several elections, and one that takes more than a second
	// produces an extra event.
	event := regexp.MustCompile(`(?m)^[0-9:]+ ` + leader + ` was killed by .dengine-up kill leader.; (no leader yet\n[0-9:]+ )?n[1-3] is the leader in term \d+; no leader for .+$`)
	harness.Until(t, "the failover event", func() bool { return event.MatchString(p.Stdout.String()[before:]) })
	if n := strings.Count(p.Stdout.String()[before:], leader+" was killed"); n != 1 {
		t.Errorf("got %d events about the killed leader, want 1: %s", n, p.Stdout.String()[before:])
	}

	// The output includes a command that restarts the node.
	_, back, _ := strings.Cut(strings.TrimSpace(out), "start it again with: ")
	if out, err := p.Shell(back).CombinedOutput(); err != nil || !bytes.HasPrefix(out, []byte(leader+" was started")) {
		t.Errorf("%s: got %v, %s, want that %s was started", back, err, out, leader)
	}
}

func TestPastedCommandsWork(t *testing.T) {
	t.Parallel()
	p := harness.Up(t)

	for _, row := range []struct{ name, want string }{
		{"write", "200"},
		{"read", `{"value":"alice"}`},
		{"show status", "is the leader in term"},
		{"crash the leader", "was killed"},
		{"bring it back", "was started"},
	} {
		line := p.Row(row.name)
		var out []byte
		var err error
		works := func() bool {
			out, err = p.Shell(line).Output()
			return err == nil && strings.Contains(string(out), row.want)
		}

		if row.name == "look" {
			// Poll, because the leader may not respond in time on a busy machine.
			harness.Until(t, "the status to show a leader", works)
		} else if !works() {
			t.Errorf("%s: got %v, want success:\n%s", line, err, out)
		}
	}
}

func TestEventsAsJSON(t *testing.T) {
	t.Parallel()
	p := harness.Up(t, "--json")

	p.Ask("kill", "leader")
	harness.Until(t, "a leader change", func() bool {
		return !p.Running() || strings.Contains(p.Stdout.String(), `"event":"leader"`)
	})
	p.Ask("down")
	p.Wait()

	var kinds []string
	for line := range strings.Lines(p.Stdout.String()) {
		var e struct{ Event string }
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Errorf("%q: got %v, want a JSON event", line, err)
		}
		if e.Event != "no_leader" {
			kinds = append(kinds, e.Event)
		}
	}

	// Ignore repeated and no_leader events. On a busy machine there may be several elections, or
	// one that takes more than a second.
	if got := strings.Join(slices.Compact(kinds), " "); got != "ready leader stopping stopped" {
		t.Errorf("events: got %s, want ready leader stopping stopped", got)
	}
}

func TestStatusAndLogs(t *testing.T) {
	t.Parallel()
	p := harness.Up(t)
	harness.Until(t, "a status with a leader", func() bool { // a busy machine can briefly lose its leader
		out, _, code := p.Ask("status")
		return code == 0 && strings.HasPrefix(out, "NAME ") &&
			strings.Count(out, "  running  ") == 4 && strings.Contains(out, "3 of 3 voters running")
	})

	if out, _, code := p.Ask("logs", "n1", "-n", "1"); code != 0 || !strings.Contains(out, `node="n1"`) {
		t.Errorf("logs: got exit %d, want exit 0 and a line of n1:\n%s", code, out)
	}

	watch := p.Command("status", "--watch")
	seen := &harness.Buffer{}
	watch.Stdout = seen
	if err := watch.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "the status to refresh", func() bool { return strings.Count(seen.String(), "NAME ") >= 2 })
	watch.Process.Signal(os.Interrupt)
	if err := watch.Wait(); err != nil {
		t.Errorf("status --watch after Ctrl-C: got %v, want exit 0", err)
	}
}

// --json works both before and after the subcommand, and the exit code of status indicates whether
// the cluster is accepting writes.
func TestResultsForScripts(t *testing.T) {
	t.Parallel()
	p := harness.Up(t)
	probe := func(port int) int {
		_, _, code := p.Ask("probe", fmt.Sprintf("localhost:%d", port+p.Offset))
		return code
	}
	harness.Until(t, "probes of n3 and the balancer to succeed", func() bool { return probe(10003) == 0 && probe(8088) == 0 })

	for _, name := range []string{"n1", "n2"} {
		out, errs, code := p.Ask("--json", "kill", name)
		var done struct{ Message string }
		if err := json.Unmarshal([]byte(out), &done); err != nil || code != 0 || !strings.HasPrefix(done.Message, name+" (pid ") {
			t.Errorf("--json kill: got exit %d, stdout %q, stderr %q, want exit 0 and JSON that names %s and its pid", code, out, errs, name)
		}
	}

	out, errs, code := p.Ask("--json", "status")
	var s status
	if err := json.Unmarshal([]byte(out), &s); err != nil || s.Quorum.OK || code != 3 || errs != "" {
		t.Errorf("--json status without a majority: got exit %d, stdout %q, stderr %q, want exit 3 and JSON without a quorum, on stdout only", code, out, errs)
	}
	if out, errs, code := p.Ask("status"); code != 3 || !strings.Contains(out, "1 of 3 voters running, no majority (2 needed)") || errs != "" {
		t.Errorf("status without a majority: got exit %d, stdout %q, stderr %q, want exit 3 and that 1 of 3 voters run, on stdout only", code, out, errs)
	}
	if _, errs, code := p.Ask("wait", "--timeout", "2s"); code != 1 || !strings.Contains(errs, "not ready after 2s (--timeout): ") || !strings.Contains(errs, "1 of 3 voters running") {
		t.Errorf("wait without a majority: got exit %d, %q, want exit 1 after 2s because 1 of 3 voters running", code, errs)
	}
	harness.Until(t, "probes of n3 and the balancer to fail", func() bool { return probe(10003) == 1 && probe(8088) == 1 })

	if _, errs, code := p.Ask("partition", "n1"); code != 1 || !strings.Contains(errs, "start one with --faults") {
		t.Errorf("partition without relays: got exit %d, %q, want exit 1 and a hint at --faults", code, errs)
	}

	waits := p.Command("wait", "--timeout", "1m")
	if err := waits.Start(); err != nil {
		t.Fatal(err)
	}
	var line struct{ Process string }
	if out, errs, code := p.Ask("logs", "-n", "1", "n3", "--json"); json.Unmarshal([]byte(out), &line) != nil || line.Process != "n3" || code != 0 {
		t.Errorf("logs --json: got exit %d, stdout %q, stderr %q, want exit 0 and a JSON line of n3", code, out, errs)
	}
	if _, errs, code := p.Ask("start", "n1"); code != 0 {
		t.Errorf("start: got exit %d, %q, want exit 0", code, errs)
	}
	if err := waits.Wait(); err != nil {
		t.Errorf("wait: got %v, want exit 0", err)
	}
	harness.Until(t, "a status with exit code 0", func() bool { _, _, code := p.Ask("status"); return code == 0 })
}

// Starting a second cluster on the same ports fails with an error that lists the first one. If
// dengine-up is suspended, subcommands explain how to resume it.
func TestSecondStartAndStoppedProcess(t *testing.T) {
	t.Parallel()
	p := harness.Up(t)
	_, errs, code := p.Ask()
	if code != 1 || !regexp.MustCompile(`the ports are in use by another process; stop the running cluster with the down command, or start another one:\n  .*dengine-up.* --port-offset \d+\nyour running clusters:\n`).MatchString(errs) {
		t.Errorf("a second one: got exit %d, %q, want exit 1, advice about the ports in use and the running clusters", code, errs)
	}

	p.Signal(syscall.SIGSTOP) // simulate Ctrl-Z
	want := fmt.Sprintf("kill -CONT %d", p.PID())
	harness.Until(t, "status to suggest kill -CONT", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		cmd := p.Command("status")
		asked := exec.CommandContext(ctx, cmd.Path, cmd.Args[1:]...)
		asked.Env = cmd.Env
		out, err := asked.CombinedOutput()
		return err != nil && strings.Contains(string(out), want)
	})

	p.Signal(syscall.SIGCONT)
	p.Down()
}

// A client can disconnect from the control socket at any point without affecting the cluster.
func TestClientsThatDisconnect(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(harness.ShortTempDir(t), "socket")
	p := harness.Up(t, "--socket", socket)
	before := pidsOf(t, p)

	follow := p.Command("logs", "-f")
	seen := &harness.Buffer{}
	follow.Stdout = seen
	if err := follow.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "a log line", func() bool { return strings.Contains(seen.String(), " info ") })
	follow.Process.Signal(os.Interrupt)
	if err := follow.Wait(); err != nil {
		t.Errorf("logs -f after Ctrl-C: got %v, want exit 0", err)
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

	if _, errs, code := p.Ask("restart", "n2"); code != 0 { // new lines for the clients that follow the logs
		t.Errorf("restart: got exit %d, %q, want exit 0", code, errs)
	}
	after := pidsOf(t, p)
	if slices.Equal(before, after) || before[0] != after[0] || before[1] != after[1] || before[3] != after[3] {
		t.Errorf("restart n2: got processes %v, then %v, want only the third to change", before, after)
	}

	p.Down()
	wantNothingLeft(t, p, after)
}

func TestInvalidCommandLines(t *testing.T) {
	t.Parallel()
	p := notStarted(t)
	for _, tc := range []struct {
		args []string
		says string
	}{
		{[]string{"--nodes", "4"}, "4 nodes: must be 1, 3, 5 or 7"},
		{[]string{"--lb", "nginx"}, `balancer "nginx"`},
		{[]string{"--allowed-hosts", "db:8080"}, "without a scheme, a port"},
		{[]string{"--public", "--lb", "none"}, "omit --public or --lb"},
		{[]string{"probe"}, "missing address"},
		{[]string{"--bogus"}, "bogus"},
		{[]string{"--nodes", "x"}, `invalid value "x" for flag -nodes`},
		{[]string{"explode"}, `unknown command "explode"`},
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
		out, errs, code := p.Ask(tc.args...)
		if code != 1 || !strings.HasPrefix(errs, "dengine-up: ") || !strings.Contains(errs, tc.says) || out != "" {
			t.Errorf("%q: got exit %d, want exit 1 and %q on stderr only\nstdout: %s\nstderr: %s", tc.args, code, tc.says, out, errs)
		}
	}
}

func TestHelp(t *testing.T) {
	t.Parallel()
	p := notStarted(t)
	out, errs, code := p.Ask("--help")
	if code != 0 || errs != "" {
		t.Errorf("--help: got exit %d, %q, want exit 0 and an empty stderr", code, errs)
	}
	if out, errs, code := p.Ask("--version"); code != 0 || errs != "" || !strings.HasPrefix(out, "dengine-up version ") || !strings.Contains(out, runtime.Version()) {
		t.Errorf("--version: got exit %d, stdout %q, stderr %q, want exit 0 and the versions of dengine-up and Go", code, out, errs)
	}

	for _, word := range []string{"--nodes", "--data-dir", "--port-offset", "--wait", "--log-level", "--json", "--lb", "--socket", "--node-arg", "status", "kill", "resume", "logs", "down"} {
		if !strings.Contains(out, word) {
			t.Errorf("--help does not name %s", word)
		}
	}
}

func TestFailedStartExitsWithOne(t *testing.T) {
	t.Parallel()
	var p *harness.Launcher
	for range 5 { // retry in case another test grabs one of the ports
		p = notStarted(t)
		p.Start("--node-arg=--bogus")
		if code := p.Wait(); code != 1 {
			t.Errorf("failed start: got exit %d, want exit 1", code)
		}
		if !strings.Contains(p.Stderr.String(), "in use") {
			break
		}
	}

	if errs := p.Stderr.String(); !regexp.MustCompile(`^dengine-up: n[1-3] exited \(code 1\) while starting; last lines of output:\n(.*\n)*.*-bogus`).MatchString(errs) {
		t.Errorf("stderr: got %q, want the node that exited and its last lines, with -bogus", errs)
	}
	wantNothingLeft(t, p, nil)
}

// Under nohup, the cluster keeps running after its terminal is closed.
func TestNohup(t *testing.T) {
	t.Parallel()
	p := notStarted(t)
	plain := p.Command()
	cmd := exec.Command("nohup", plain.Args...)
	cmd.Env = plain.Env
	p.StartCommand(cmd)
	p.AwaitReady()

	p.Signal(syscall.SIGHUP)
	if out, errs, code := p.Ask("restart", "n2"); code != 0 {
		t.Errorf("after a hangup: got exit %d, stdout %q, stderr %q, want exit 0", code, out, errs)
	}
	if regexp.MustCompile(`(?m)^[0-9:]+ stopping$`).MatchString(p.Stdout.String()) {
		t.Errorf("dengine-up is stopping after a hangup, want it to keep running:\n%s", p.Stdout)
	}
}
