package monitor

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/google/go-cmp/cmp"
)

// A scenario feeds observations to a tracker and records the events it emits. Its methods take the
// time of each observation in milliseconds.
type scenario struct {
	tracker  *tracker
	start    time.Time
	messages []string
	events   []report.Event
}

func newScenario(names ...string) *scenario {
	s := &scenario{start: time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)}
	s.tracker = newTracker(s.record)
	for _, name := range names {
		s.tracker.nodes = append(s.tracker.nodes, &Node{Name: name})
		s.tracker.voters = append(s.tracker.voters, name)
	}
	return s
}

// newReadyScenario returns a scenario in which startup has completed and n1 is the leader in term
// 3.
func newReadyScenario(ids ...string) *scenario {
	s := newScenario(ids...)
	for _, id := range ids {
		s.tracker.started(s.start, id)
		s.reportLeader(0, id, "n1", 3)
	}
	s.tracker.markReady()
	return s
}

func (s *scenario) at(ms int) time.Time { return s.start.Add(time.Duration(ms) * time.Millisecond) }

func (s *scenario) record(e report.Event) {
	s.events = append(s.events, e)
	s.messages = append(s.messages, e.Message)
}

// reportLeader simulates node id reporting the given leader and term.
func (s *scenario) reportLeader(ms int, id, leader string, term uint64) {
	r := healthcheck.Report{ID: id, Term: term, Ready: leader != "", Primary: id == leader}
	r.Leader.ID = leader
	s.tracker.observed(s.at(ms), id, healthcheck.Observation{Status: healthcheck.Up, Report: r})
}

// reportRole simulates node id reporting the given role and no leader.
func (s *scenario) reportRole(ms int, id string, role healthcheck.Role) {
	s.tracker.observed(s.at(ms), id, healthcheck.Observation{Status: healthcheck.Up, Report: healthcheck.Report{ID: id, Role: role}})
}

// reportVoters simulates the term 3 leader reporting the given voters, plus one learner.
func (s *scenario) reportVoters(ms int, leader string, voters ...string) {
	r := healthcheck.Report{ID: leader, Term: 3, Ready: true, Primary: true, Members: []healthcheck.Member{{ID: "learner"}}}
	r.Leader.ID = leader
	for _, id := range voters {
		r.Members = append(r.Members, healthcheck.Member{ID: id, Voter: true})
	}
	s.tracker.observed(s.at(ms), leader, healthcheck.Observation{Status: healthcheck.Up, Report: r})
}

func (s *scenario) failCheck(ms int, id string) {
	s.tracker.observed(s.at(ms), id, healthcheck.Failure(fmt.Errorf("timeout")))
}

func (s *scenario) exit(ms int, id string, cause process.Cause, exit process.Exit) {
	s.tracker.exited(id, process.Result{At: s.at(ms), Exit: exit, Cause: cause, Log: []string{"last words"}})
}

func (s *scenario) tick(ms int) { s.tracker.checkLeader(s.at(ms)) }

var (
	sigkill = process.Exit{Code: -1, Signal: "SIGKILL"}
	code0   = process.Exit{}
	code1   = process.Exit{Code: 1}
)

func TestLeaderChangeDuringStartupIsNotReported(t *testing.T) {
	t.Parallel()
	s := newScenario("n1", "n2", "n3")
	for _, id := range []string{"n1", "n2", "n3"} {
		s.tracker.started(s.start, id)
		s.reportLeader(0, id, "n1", 3)
	}
	for _, id := range []string{"n2", "n1", "n3"} {
		s.reportLeader(100, id, "n2", 4)
	}

	s.tracker.markReady()
	s.reportLeader(200, "n2", "n2", 4)
	s.tick(5000)

	if len(s.messages) > 0 {
		t.Errorf("a leader change during startup produced events %q, want none", s.messages)
	}
}

func TestMonitorReportsFailuresAndLeaderChanges(t *testing.T) {
	t.Parallel()
	three := []string{"n1", "n2", "n3"}
	for _, tc := range []struct {
		name  string
		nodes []string
		run   func(s *scenario)
		want  []string
	}{
		{"a stable cluster emits no events", three, func(s *scenario) {
			s.reportLeader(100, "n1", "n1", 3)
			s.tick(5000)
		}, nil},
		{"the leader is killed", three, func(s *scenario) {
			s.tracker.causes["n1"] = "`dengine-up kill leader`"
			s.exit(1000, "n1", process.Killed, sigkill)
			s.reportLeader(1038, "n3", "n3", 4)
			s.reportLeader(1039, "n2", "n3", 4)
			s.tick(9000)
		}, []string{"n1 was killed by `dengine-up kill leader`; n3 is the leader in term 4; no leader for 38 ms"}},
		{"the leader crashes during an unrelated command", three, func(s *scenario) {
			s.tracker.causes["n1"] = "`dengine-up pause n1`"
			s.exit(1000, "n1", process.Unexpected, sigkill)
			s.reportLeader(1038, "n3", "n3", 4)
		}, []string{"n1 died (SIGKILL); n3 is the leader in term 4; no leader for 38 ms"}},
		{"the leader's exit is seen after the failed health check and the new leader", three, func(s *scenario) {
			s.reportLeader(900, "n1", "n1", 3)
			s.failCheck(1001, "n1")
			s.reportLeader(1038, "n3", "n3", 4)
			s.exit(1040, "n1", process.Killed, sigkill)
		}, []string{"n1 was killed; n3 is the leader in term 4; no leader for 37 ms"}},
		{"the leader exits; the new leader is seen first", three, func(s *scenario) {
			s.reportLeader(1000, "n1", "n1", 3)
			s.reportLeader(1020, "n3", "n3", 4)
			s.exit(1021, "n1", process.Unexpected, code1)
		}, []string{"n1 exited (code 1); n3 is the leader in term 4; no leader for 0.0 ms"}},
		{"the leader is stopped and transfers leadership", three, func(s *scenario) {
			s.tracker.node("n1").stopping = true
			s.reportLeader(1000, "n1", "", 3)
			s.reportLeader(1007, "n2", "n2", 4)
			s.tick(1050)
			s.exit(1060, "n1", process.Stopped, code0)
		}, []string{"n1 was stopped; n2 is the leader in term 4; no leader for 7.0 ms"}},
		{"the leader is stopped but is slow to exit", three, func(s *scenario) {
			s.tracker.node("n1").stopping = true
			s.reportLeader(1000, "n1", "", 3)
			s.reportLeader(1007, "n2", "n2", 4)
			s.tick(1300)
			s.exit(3000, "n1", process.Stopped, code0)
		}, []string{"n1 is being stopped; n2 is the leader in term 4; no leader for 7.0 ms", "n1 was stopped"}},
		{"the leader is partitioned but briefly still claims leadership", three, func(s *scenario) {
			s.tracker.setReachability(s.at(1000), "n1", report.EventPartition)
			s.reportLeader(1500, "n1", "n1", 3)
			s.reportLeader(2200, "n2", "n2", 5)
			s.reportLeader(3000, "n1", "", 3)
			s.tracker.setReachability(s.at(4000), "n1", report.EventHeal)
			s.reportLeader(4100, "n1", "n2", 5)
			s.tick(6000)
		}, []string{"n1 was cut off; n2 is the leader in term 5; no leader for 1.2 s", "n1 was reconnected"}},
		{"the leader is reconnected before a new one is elected", three, func(s *scenario) {
			s.tracker.setReachability(s.at(1000), "n1", report.EventPartition)
			s.tracker.setReachability(s.at(1300), "n1", report.EventHeal)
			s.reportLeader(1350, "n1", "n1", 3)
		}, []string{"n1 was cut off", "n1 was reconnected", "n1 is the leader again in term 3; no leader for 300 ms"}},
		{"a majority is cut off", three, func(s *scenario) {
			s.tracker.setReachability(s.at(1000), "n2", report.EventPartition)
			s.tracker.setReachability(s.at(1000), "n3", report.EventPartition)
			s.tracker.setReachability(s.at(2000), "n3", report.EventHeal)
		}, []string{
			"n2 was cut off",
			"n3 was cut off",
			"majority lost: 1 of 3 voters running, 2 needed; writes will fail until a majority is restored",
			"n3 was reconnected",
			"majority restored: 2 of 3 voters running",
		}},
		{"the leader is paused", three, func(s *scenario) {
			s.tracker.setReachability(s.at(1000), "n1", report.EventPause)
			s.reportLeader(1001, "n1", "n1", 3) // late response
			s.reportLeader(1300, "n2", "n2", 5)
			s.tracker.setReachability(s.at(2000), "n1", report.EventResume)
			s.reportLeader(2001, "n1", "n1", 3) // n1 has not heard about the new leader yet
			s.reportLeader(2010, "n1", "n2", 5)
		}, []string{"n1 was paused; n2 is the leader in term 5; no leader for 300 ms", "n1 was resumed"}},
		{"the leader hangs unexpectedly", three, func(s *scenario) {
			s.reportLeader(900, "n1", "n1", 3)
			s.reportLeader(1300, "n2", "n2", 4)
			s.tick(1400)
			s.failCheck(1450, "n1")
			s.tick(1550)
		}, []string{"n1 is not responding; n2 is the leader in term 4; no leader for 400 ms"}},
		{"the leader steps down and comes back", three, func(s *scenario) {
			s.reportLeader(1000, "n1", "", 3)
			s.reportLeader(1050, "n1", "n1", 3)
		}, []string{"n1 is the leader again in term 3; no leader for 50 ms"}},
		{"the leader is re-elected", three, func(s *scenario) {
			s.reportLeader(1000, "n1", "", 4)
			s.reportLeader(1050, "n1", "n1", 5)
			s.tick(1300)
		}, []string{"n1 is the leader again in term 5; no leader for 50 ms"}},
		{"a slow election is reported as two events", three, func(s *scenario) {
			s.exit(1000, "n1", process.Unexpected, sigkill)
			s.tick(1500)
			s.tick(2000)
			s.tick(2500)
			s.reportLeader(3300, "n3", "n3", 6)
		}, []string{"n1 died (SIGKILL); no leader yet", "n3 is the leader in term 6; no leader for 2.3 s"}},
		{"a follower exits", three, func(s *scenario) {
			s.exit(1000, "n2", process.Unexpected, code1)
			s.tick(3000)
		}, []string{"n2 exited (code 1)"}},
		{"the leader and the majority are lost and then restored", three, func(s *scenario) {
			s.exit(1000, "n2", process.Killed, sigkill)
			s.exit(1100, "n1", process.Killed, sigkill)
			s.tick(3000)
			s.tracker.started(s.at(4000), "n2")
			s.reportRole(4100, "n2", healthcheck.RoleStarting)
			s.reportRole(4200, "n2", healthcheck.RoleFollower)
			s.reportLeader(5100, "n3", "n3", 4)
		}, []string{
			"n2 was killed",
			"n1 was killed",
			"majority lost: 1 of 3 voters running, 2 needed; writes will fail until a majority is restored",
			"n2 was started",
			"majority restored: 2 of 3 voters running",
			"n3 is the leader in term 4; no leader for 4.0 s",
		}},
		{"the majority is lost while the leader is still running", three, func(s *scenario) {
			s.exit(1000, "n2", process.Killed, sigkill)
			s.tracker.setReachability(s.at(1100), "n3", report.EventPause)
			s.reportLeader(1200, "n1", "", 3)
			s.tick(3000)
			s.tracker.setReachability(s.at(4000), "n3", report.EventResume)
			s.reportLeader(4200, "n1", "n1", 4)
		}, []string{
			"n2 was killed",
			"n3 was paused",
			"majority lost: 1 of 3 voters running, 2 needed; writes will fail until a majority is restored",
			"n1 stepped down; no leader yet",
			"n3 was resumed",
			"majority restored: 2 of 3 voters running",
			"n1 is the leader again in term 4; no leader for 3.0 s",
		}},
		{"a node that lost its directory does not count towards the majority", three, func(s *scenario) {
			s.exit(1000, "n2", process.Killed, sigkill)
			s.tracker.started(s.at(2000), "n2")
			s.reportRole(2100, "n2", healthcheck.RoleStopped)
			s.tracker.setReachability(s.at(3000), "n3", report.EventPause)
		}, []string{
			"n2 was killed",
			"n2 was started",
			"n3 was paused",
			"majority lost: 1 of 3 voters running, 2 needed; writes will fail until a majority is restored",
		}},
		{"a removed node does not count as a voter", three, func(s *scenario) {
			s.reportVoters(1000, "n1", "n1", "n3")
			s.tracker.setReachability(s.at(2000), "n2", report.EventPause)
			s.tracker.setReachability(s.at(3000), "n3", report.EventPause)
		}, []string{
			"n2 was paused",
			"n3 was paused",
			"majority lost: 1 of 2 voters running, 2 needed; writes will fail until a majority is restored",
		}},
		{"a node added outside dengine-up counts as a voter", three, func(s *scenario) {
			s.reportVoters(1000, "n1", "n1", "n2", "n3", "mine")
			s.tracker.setReachability(s.at(2000), "n2", report.EventPause)
			s.tracker.setReachability(s.at(3000), "n3", report.EventPause)
		}, []string{
			"n2 was paused",
			"n3 was paused",
			"majority lost: 2 of 4 voters running, 3 needed; writes will fail until a majority is restored",
		}},
		{"the killed leader is restarted before a new one is elected", three, func(s *scenario) {
			s.exit(1000, "n1", process.Killed, sigkill)
			s.tracker.started(s.at(1100), "n1")
			s.reportLeader(1700, "n3", "n3", 4)
		}, []string{
			"n1 was killed; no leader yet",
			"n1 was started",
			"n3 is the leader in term 4; no leader for 700 ms",
		}},
		{"the only node exits and is restarted", []string{"n1"}, func(s *scenario) {
			s.exit(1000, "n1", process.Unexpected, code1)
			s.tracker.started(s.at(2000), "n1")
			s.reportRole(2300, "n1", healthcheck.RoleFollower)
			s.reportLeader(2500, "n1", "n1", 4)
			s.tick(2800)
		}, []string{
			"n1 exited (code 1)",
			"majority lost: 0 of 1 voters running, 1 needed; writes will fail until a majority is restored",
			"n1 was started",
			"majority restored: 1 of 1 voters running",
			"n1 is the leader again in term 4; no leader for 1.5 s",
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			s := newReadyScenario(tc.nodes...)
			tc.run(s)
			if diff := cmp.Diff(tc.want, s.messages); diff != "" {
				t.Errorf("event messages (-want +got):\n%s", diff)
			}
		})
	}
}

// The log excerpt and restart hint are only shown when a process exits unexpectedly.
func TestLogsAreShownOnlyIfProcessExitsUnexpectedly(t *testing.T) {
	t.Parallel()
	for cause, want := range map[process.Cause]int{process.Unexpected: 1, process.Killed: 0, process.Stopped: 0} {
		for _, id := range []string{"n1", "n2"} { // the leader and a follower
			s := newReadyScenario("n1", "n2", "n3")
			s.exit(1000, id, cause, code1)
			s.reportLeader(1010, "n3", "n3", 4)

			if len(s.events) == 0 {
				t.Errorf("%s exited with cause %q, but no event was emitted", id, cause)
				continue
			}
			e := s.events[0]
			if len(e.Log) != want {
				t.Errorf("%s exited with cause %q: got %d log lines, want %d", id, cause, len(e.Log), want)
			}
			if gotHint, wantHint := e.Start == id, cause == process.Unexpected; gotHint != wantHint {
				t.Errorf("%s exited with cause %q: restart hint shown = %t, want %t", id, cause, gotHint, wantHint)
			}
		}
	}
}

func TestFailoverEventNamesOldAndNewLeader(t *testing.T) {
	t.Parallel()
	s := newReadyScenario("n1", "n2", "n3")

	s.exit(1000, "n1", process.Killed, sigkill)
	s.reportLeader(1038, "n3", "n3", 4)

	if len(s.events) != 1 {
		t.Fatalf("the failover produced %d events, want 1: %v", len(s.events), s.messages)
	}
	want := report.Event{
		Time:           s.at(1038),
		Kind:           report.EventLeader,
		Message:        "n1 was killed; n3 is the leader in term 4; no leader for 38 ms",
		Node:           "n1",
		PreviousLeader: "n1",
		Leader:         "n3",
		Term:           4,
		NoLeaderMS:     38,
		Exit:           &sigkill,
	}
	if diff := cmp.Diff(want, s.events[0]); diff != "" {
		t.Errorf("failover event (-want +got):\n%s", diff)
	}
}

func TestMonitorTracksMembershipChanges(t *testing.T) {
	t.Parallel()
	s := newReadyScenario("n1", "n2", "n3")

	// A new node only counts towards the quorum once the leader reports it as a voter.
	s.tracker.nodes = append(s.tracker.nodes, &Node{Name: "n4"})
	s.tracker.started(s.at(100), "n4")
	if diff := cmp.Diff(report.Quorum{Nodes: 4, Voters: 3, Running: 3, Needed: 2, OK: true}, s.tracker.quorum(nil)); diff != "" {
		t.Errorf("quorum before n4 is a voter (-want +got):\n%s", diff)
	}

	s.reportVoters(200, "n1", "n1", "n2", "n3", "n4")
	s.reportLeader(210, "n4", "n1", 3)
	if diff := cmp.Diff(report.Quorum{Nodes: 4, Voters: 4, Running: 4, Needed: 3, OK: true}, s.tracker.quorum(nil)); diff != "" {
		t.Errorf("quorum once n4 is a voter (-want +got):\n%s", diff)
	}

	// Removing the leader is reported as the cause of the next leader change.
	s.tracker.remove("n1")
	s.reportLeader(300, "n1", "n1", 3) // late response
	s.reportLeader(310, "n2", "n2", 4)
	s.tick(900)
	want := []string{"n4 was started", "n1 was removed; n2 is the leader in term 4; no leader for 110 ms"}
	if diff := cmp.Diff(want, s.messages); diff != "" {
		t.Errorf("event messages (-want +got):\n%s", diff)
	}
}
