package launcher_test

import (
	"context"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/dengine/dengine/test/harness"
)

func TestKilledProcessCanBeStarted(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)

	for _, name := range []string{"n2", "lb"} {
		before := c.process(name)
		message := c.do("kill", name)
		wantContains(t, "output of kill", message, "start "+name)
		if harness.Alive(before.PID) {
			t.Errorf("%s is still running after kill", name)
		}
		killed := c.process(name)
		wantState(t, killed, process.StateKilled)
		wantSIGKILL(t, name, killed.Exit)
		if killed.PID != 0 {
			t.Errorf("PID of %s after kill = %d, want 0", name, killed.PID)
		}
		for _, action := range []string{"kill", "stop", "pause", "resume"} {
			c.wantRejected(action, name, name+" is not running", "start "+name)
		}

		c.do("start", name)
		after := c.process(name)
		wantState(t, after, process.StateRunning)
		wantNewProcess(t, before, after)
		for _, n := range c.status().Nodes {
			if !n.Ready {
				t.Errorf("%s is not ready after starting %s: %s", n.Name, name, n.Reason)
			}
		}
		c.wantRejected("start", name, name+" is already running")
	}
}

func TestRestartAllRestartsNodesOneAtATime(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)
	stopped := "n3"
	if c.leader() == stopped {
		stopped = "n2"
	}
	c.do("kill", stopped)
	before := c.waitForLeader()

	lines := strings.Split(c.do("restart", "all"), "\n")

	if len(lines) != 5 {
		t.Fatalf("output = %q, want one node to be started and two to be stopped and started", lines)
	}
	wantContains(t, "first line", lines[0], stopped+" was started")
	wantContains(t, "last line", lines[4], before.Leader+" was started")
	for _, n := range before.Nodes {
		wantNewProcess(t, n.Status, c.process(n.Name))
	}
	if got, want := c.process("lb").PID, before.Balancer.PID; got != want {
		t.Errorf("balancer's PID = %d, want it to remain %d", got, want)
	}
}

func TestRestartAllStopsAtFirstFailure(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)
	c.do("kill", "n2")
	before := c.status()
	ln, err := net.Listen("tcp", before.Nodes[1].HTTP)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	harness.Until(t, "the other nodes to be ready", func() bool {
		s := c.status()
		return s.Leader != "" && s.Nodes[0].Ready && s.Nodes[2].Ready
	})

	c.wantRejected("restart", "all", "stopped at n2")

	for _, n := range before.Nodes {
		if got := c.process(n.Name).PID; got != n.PID {
			t.Errorf("PID of %s = %d, want it to remain %d", n.Name, got, n.PID)
		}
	}
}

func TestStopAndRestartAreGraceful(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)

	for _, name := range []string{"n3", "lb"} {
		before := c.process(name)
		c.do("restart", name)
		after := c.process(name)
		wantNewProcess(t, before, after)
		if harness.Alive(before.PID) {
			t.Errorf("the old %s process (pid %d) is still running after restart", name, before.PID)
		}

		c.do("stop", name)
		if harness.Alive(after.PID) {
			t.Errorf("%s is still running after stop", name)
		}
		stopped := c.process(name)
		wantState(t, stopped, process.StateExited)
		if stopped.Exit == nil || stopped.Exit.Code != 0 {
			t.Errorf("exit status of %s after stop = %v, want code 0", name, stopped.Exit)
		}

		// Restarting a stopped process simply starts it.
		c.do("restart", name)
		wantState(t, c.process(name), process.StateRunning)
	}
}

func TestPausedProcessCanBeResumedOrStopped(t *testing.T) {
	t.Parallel()
	c := startCluster(t, func(cfg *launcher.Config) { cfg.Nodes = 5 })

	for _, name := range []string{"n2", "lb"} {
		c.wantRejected("resume", name, "not paused")
		before := c.process(name)
		c.do("pause", name)
		paused := c.process(name)
		wantState(t, paused, process.StatePaused)
		if paused.PID != before.PID {
			t.Errorf("PID of %s after pause = %d, want %d", name, paused.PID, before.PID)
		}
		harness.Until(t, "the kernel has stopped the process", func() bool { return process.IsStopped(before.PID) })
		c.wantRejected("pause", name, "already paused", "resume "+name)
		c.wantRejected("start", name, "is paused; resume it")

		c.do("resume", name)
		wantState(t, c.process(name), process.StateRunning)
		harness.Until(t, "the process has resumed", func() bool { return !process.IsStopped(before.PID) })
	}

	// A paused process cannot handle SIGTERM, but that must not make these commands hang.
	for action, name := range map[string]string{"stop": "n3", "kill": "n4", "restart": "lb"} {
		c.do("pause", name)
		pid := c.process(name).PID
		if message := c.do(action, name); strings.Contains(message, "SIGKILL") {
			t.Errorf("`%s %s` on a paused process printed %q, want no fallback to SIGKILL", action, name, message)
		}
		if harness.Alive(pid) {
			t.Errorf("paused process %s is still alive after %s", name, action)
		}
	}

	c.do("pause", "n5")
	if _, err := c.Send(t.Context(), "down", nil, 0); err != nil {
		t.Error(err)
	}
	if err := c.wait(); err != nil {
		t.Error(err)
	}
}

func TestCommandsAcceptLeaderAndFollowerAliases(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)

	leader := c.leader()
	if m := c.do("restart", "follower"); strings.HasPrefix(m, leader) {
		t.Errorf("`restart follower` printed %q, want a node other than the leader", m)
	}

	from := len(c.events.all())
	leader = c.leader()
	if m := c.do("kill", "leader"); !strings.HasPrefix(m, leader+" ") {
		t.Errorf("`kill leader` printed %q, want it to start with %s", m, leader)
	}

	e := c.waitForEvent(from, report.EventLeader)
	exitEvent, message := e, e.Message
	if noLeader, ok := c.events.first(from, report.EventNoLeader); ok {
		// On a busy machine, the failover can be slow enough to be reported as two events.
		exitEvent, message = noLeader, strings.TrimSuffix(noLeader.Message, "no leader yet")+e.Message
	}
	wantLeaderChange(t, e, leader)
	wantSIGKILL(t, leader, exitEvent.Exit)
	prefix := leader + " was killed by `dengine-up kill leader`; " + e.Leader + " is the leader in term "
	if !strings.HasPrefix(message, prefix) {
		t.Errorf("failover message = %q, want prefix %q", message, prefix)
	}
	wantContains(t, "failover message", message, "; no leader for ")
	if current := c.leader(); current != e.Leader {
		t.Errorf("the failover event reports leader %s, but the status reports %s", e.Leader, current)
	}

	for _, name := range []string{"leader", "follower"} {
		c.wantRejected("start", name, "requires a process name", "n1, n2, n3, lb")
		c.wantRejected("resume", name, "requires a process name")
	}
	c.wantRejected("kill", "n4", `"n4"`, "n1, n2, n3, lb, leader, follower")
	c.wantRejected("explode", "n2", "unknown action")

	// Killing the last follower also leaves the cluster without a leader.
	c.do("kill", "follower")
	c.wantRejected("kill", "follower", "there is no follower")
}

func TestMajorityLossAndRecoveryAreReported(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)

	c.do("kill", "n1")
	from := len(c.events.all())
	c.do("kill", "n2")
	c.waitForEvent(from, report.EventMajorityLost)
	quorum := c.status().Quorum
	if quorum.OK {
		t.Error("quorum.OK = true after killing two of three nodes, want false")
	}
	if quorum.Running != 1 || quorum.Needed != 2 {
		t.Errorf("status reports %d running voters and a quorum size of %d, want 1 and 2", quorum.Running, quorum.Needed)
	}

	c.do("kill", "n3")
	wantContains(t, "output of start", c.do("start", "n3"), "no majority yet: 1 of 3 voters are running, 2 are needed")

	c.do("start", "n1")
	c.waitForEvent(from, report.EventMajorityRestored)
	c.leader()
}

// Unlike the CLI, the balancer's live page does not include a command line in its requests.
func TestPauseFromWebPageIsAttributedToThatPage(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", c.cfg.Socket)
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}

	resp, err := client.Post("http://launcher/processes/lb/pause", "", nil)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()

	want := "lb was paused by a button on the balancer's page"
	if got := c.waitForEvent(0, report.EventPause).Message; got != want {
		t.Errorf("message of the pause event = %q, want %q", got, want)
	}
}

func TestUnexpectedExitIsReportedWithLogs(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)

	for _, name := range []string{"n2", "lb"} {
		from := len(c.events.all())
		killProcess(t, c.process(name).PID)
		var e report.Event
		harness.Until(t, "an exit is reported for "+name, func() bool {
			for _, event := range c.events.all()[from:] {
				if event.Exit != nil && event.Node == name {
					e = event
					return true
				}
			}
			return false
		})

		wantSIGKILL(t, name, e.Exit)
		wantContains(t, "log excerpt of "+name, strings.Join(e.Log, "\n"), `"msg":"`)
		if e.Start != name {
			t.Errorf("the crash report suggests restarting process %q, want %q", e.Start, name)
		}

		// The process must not be restarted automatically.
		wantState(t, c.process(name), process.StateKilled)
		c.do("start", name)
	}
}

// When a node fails to start, the error quotes its output and the other processes keep running.
func TestFailedRestartLeavesClusterRunning(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nil)
	c.do("stop", "n2")
	file := filepath.Join(c.status().Dir, "n2", "node.json")
	original := readFile(t, file)
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write("damaged")
	c.wantRejected("restart", "n2", "n2 exited while starting (code 1)", "a data file is damaged: "+file)
	s := c.status()
	wantState(t, s.Nodes[1].Status, process.StateExited)
	if s.Quorum.Running != 2 {
		t.Errorf("%d voters are running after n2 failed to restart, want 2", s.Quorum.Running)
	}

	write(original)
	c.do("start", "n2")
}
