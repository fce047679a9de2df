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

func TestKillAndStart(t *testing.T) {
	t.Parallel()
	c := up(t, nil)

	for _, name := range []string{"n2", "lb"} {
		before := c.process(name)
		message := c.do("kill", name)
		if !strings.Contains(message, name) || !strings.Contains(message, "start "+name) {
			t.Errorf("%q does not say what was done, and how to undo it", message)
		}
		if harness.Lives(before.PID) {
			t.Errorf("%s is still running after kill", name)
		}
		if p := c.process(name); p.State != process.StateKilled || p.PID != 0 || p.Exit == nil || p.Exit.Signal != "SIGKILL" {
			t.Errorf("process = %+v, want it killed by SIGKILL, without a pid", p)
		}
		for _, action := range []string{"kill", "stop", "pause", "resume"} {
			c.refused(action, name, name+" is not running", "start "+name)
		}

		c.do("start", name)
		after := c.process(name)
		if after.State != process.StateRunning || after.PID == before.PID || !harness.Lives(after.PID) {
			t.Errorf("process = %+v, want it running with a new pid", after)
		}
		for _, n := range c.status().Nodes {
			if !n.Ready {
				t.Errorf("%s was started, and %s is not ready: %s", name, n.Name, n.Reason)
			}
		}
		c.refused("start", name, name+" is already running")
	}
}

func TestStopAndRestart(t *testing.T) {
	t.Parallel()
	c := up(t, nil)

	for _, name := range []string{"n3", "lb"} {
		before := c.process(name)
		c.do("restart", name)
		after := c.process(name)
		if harness.Lives(before.PID) || !harness.Lives(after.PID) || after.PID == before.PID {
			t.Errorf("restart: %+v, then %+v, want the old process ended and a new one running", before, after)
		}

		c.do("stop", name)
		if p := c.process(name); harness.Lives(after.PID) || p.State != process.StateExited || p.Exit.Code != 0 {
			t.Errorf("stop: got %+v, want a process that exited with code 0", p)
		}

		// Restarting a stopped process simply starts it.
		c.do("restart", name)
		if p := c.process(name); p.State != process.StateRunning {
			t.Errorf("restart of a stopped process: got %+v, want state running", p)
		}
	}
}

func TestPausedProcesses(t *testing.T) {
	t.Parallel()
	c := up(t, func(cfg *launcher.Config) { cfg.Nodes = 5 })

	for _, name := range []string{"n2", "lb"} {
		c.refused("resume", name, "not paused")
		before := c.process(name)
		c.do("pause", name)
		if p := c.process(name); p.State != process.StatePaused || p.PID != before.PID {
			t.Errorf("paused: got %+v, want state paused and pid %d", p, before.PID)
		}
		harness.Until(t, "the kernel has stopped the process", func() bool { return process.IsStopped(before.PID) })
		c.refused("pause", name, "already paused", "resume "+name)
		c.refused("start", name, "already running")

		c.do("resume", name)
		if p := c.process(name); p.State != process.StateRunning {
			t.Errorf("resumed: got %+v, want state running", p)
		}
		harness.Until(t, "the process has resumed", func() bool { return !process.IsStopped(before.PID) })
	}

	// A paused process cannot handle SIGTERM, but that must not make these commands hang.
	for action, name := range map[string]string{"stop": "n3", "kill": "n4", "restart": "lb"} {
		c.do("pause", name)
		pid := c.process(name).PID
		if m := c.do(action, name); harness.Lives(pid) || strings.Contains(m, "SIGKILL") {
			t.Errorf("%s of paused %s: lives: %v; %s, want it to end without SIGKILL", action, name, harness.Lives(pid), m)
		}
	}

	c.do("pause", "n5")
	if _, err := c.Send(t.Context(), "down", nil, 0); err != nil {
		t.Error(err)
	}
	if err := c.waitEnd(); err != nil {
		t.Error(err)
	}
}

func TestRolesAreNames(t *testing.T) {
	t.Parallel()
	c := up(t, nil)

	leader := c.leader()
	if m := c.do("restart", "follower"); strings.HasPrefix(m, leader) {
		t.Errorf("restart follower printed %q, want a node other than the leader", m)
	}

	from := len(c.events.all())
	leader = c.leader()
	if m := c.do("kill", "leader"); !strings.HasPrefix(m, leader+" ") {
		t.Errorf("kill leader printed %q, want it to start with %s", m, leader)
	}

	e := c.event(from, report.EventLeader)
	died, message := e, e.Message
	if none, late := c.events.first(from, report.EventNoLeader); late {
		// On a busy machine, the failover can be slow enough to be reported as two events.
		died, message = none, strings.TrimSuffix(none.Message, "no leader yet")+e.Message
	}
	if e.PreviousLeader != leader || e.Leader == leader || e.Leader == "" || died.Exit == nil || died.Exit.Signal != "SIGKILL" {
		t.Errorf("event = %+v, want another leader after SIGKILL of %s", e, leader)
	}
	if !strings.HasPrefix(message, leader+" was killed by `dengine-up kill leader`; "+e.Leader+" is the leader in term ") || !strings.Contains(message, "; no leader for ") {
		t.Errorf("the line is %q, want the killed %s, the new leader %s and the time without a leader", message, leader, e.Leader)
	}
	if now := c.leader(); now != e.Leader {
		t.Errorf("the event reports leader %s, but the status reports %s", e.Leader, now)
	}

	for _, name := range []string{"leader", "follower"} {
		c.refused("start", name, "requires a process name", "n1, n2, n3, lb")
		c.refused("resume", name, "requires a process name")
	}
	c.refused("kill", "n4", `"n4"`, "n1, n2, n3, lb, leader, follower")
	c.refused("explode", "n2", "unknown action")

	// Killing the last follower also leaves the cluster without a leader.
	c.do("kill", "follower")
	c.refused("kill", "follower", "there is no follower")
}

func TestMajorityLostAndBack(t *testing.T) {
	t.Parallel()
	c := up(t, nil)

	c.do("kill", "n1")
	from := len(c.events.all())
	c.do("kill", "n2")
	c.event(from, report.EventMajorityLost)
	if s := c.status(); s.Quorum.OK || s.Quorum.Running != 1 || s.Quorum.Needed != 2 {
		t.Errorf("quorum = %+v, want no majority: 1 running, 2 needed", s.Quorum)
	}

	c.do("kill", "n3")
	if m := c.do("start", "n3"); !strings.Contains(m, "no majority yet: 1 of 3 voters are running, 2 are needed") {
		t.Errorf("a start without a majority says %q, want that 1 of 3 voters are running and 2 are needed", m)
	}

	c.do("start", "n1")
	c.event(from, report.EventMajorityBack)
	c.leader()
}

// Unlike the CLI, the balancer's live page does not include a command line in its requests.
func TestButtonAsTheCause(t *testing.T) {
	t.Parallel()
	c := up(t, nil)
	page := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", c.cfg.Socket)
	}}}

	resp, err := page.Post("http://launcher/processes/lb/pause", "", nil)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()

	if e := c.event(0, report.EventPause); e.Message != "lb was paused by a button on the balancer's page" {
		t.Errorf("event = %+v, want the button as its cause", e)
	}
}

func TestUnexpectedEnd(t *testing.T) {
	t.Parallel()
	c := up(t, nil)

	for _, name := range []string{"n2", "lb"} {
		from := len(c.events.all())
		signal(t, c.process(name).PID)
		var e report.Event
		harness.Until(t, "an exit is reported for "+name, func() bool {
			for _, one := range c.events.all()[from:] {
				if one.Exit != nil && one.Node == name {
					e = one
					return true
				}
			}
			return false
		})

		if e.Start != name || len(e.Log) == 0 || !strings.Contains(strings.Join(e.Log, "\n"), `"msg":"`) || e.Exit.Signal != "SIGKILL" {
			t.Errorf("event = %+v, want SIGKILL, last lines and a hint to start %s", e, name)
		}
		if p := c.process(name); p.State != process.StateKilled {
			t.Errorf("dengine-up must not start it again by itself: %+v", p)
		}
		c.do("start", name)
	}
}

// When a node fails to start, the error quotes its output and the other processes keep running.
func TestStartThatFails(t *testing.T) {
	t.Parallel()
	c := up(t, nil)
	c.do("stop", "n2")
	file := filepath.Join(c.status().Dir, "n2", "node.json")
	whole := read(t, file)
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write("damaged")
	c.refused("restart", "n2", "n2 exited while starting (code 1)", "a data file is damaged: "+file)
	if s := c.status(); s.Quorum.Running != 2 || s.Nodes[1].State != process.StateExited {
		t.Errorf("status = %+v, want 2 running voters and n2 exited", s)
	}

	write(whole)
	c.do("start", "n2")
}
