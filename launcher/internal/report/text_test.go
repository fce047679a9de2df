package report

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/test/golden"
)

var noon = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

func nodeStatus(i int, role string) NodeStatus {
	digit := string(rune('0' + i))
	return NodeStatus{
		Status: process.Status{
			Name: "n" + digit, State: process.StateRunning, PID: 4100 + i,
			Started: noon.Add(-time.Hour), Uptime: 3600, Log: "/data/logs/n" + digit + ".log",
		},
		HTTP: "127.0.0.1:808" + digit, Health: "127.0.0.1:1000" + digit, Raft: "127.0.0.1:908" + digit,
		Role: role, Term: 4, Primary: role == "leader", Ready: true, Applied: 120,
	}
}

func healthyStatus() Status {
	return Status{
		PID: 4000, Started: noon.Add(-time.Hour), At: noon, Ready: true, Dir: "/data", Leader: "n2", Term: 4,
		Quorum: Quorum{Nodes: 3, Voters: 3, Running: 3, Needed: 2, OK: true},
		Nodes:  []NodeStatus{nodeStatus(1, "follower"), nodeStatus(2, "leader"), nodeStatus(3, "follower")},
		Balancer: &BalancerStatus{
			Ready: true,
			Status: process.Status{
				Name: "lb", State: process.StateRunning, PID: 4104,
				Started: noon.Add(-time.Minute), Uptime: 60, Log: "/data/logs/lb.log",
			},
			Kind: "dengine", HTTP: "127.0.0.1:8080", Admin: "127.0.0.1:8088", Page: "http://localhost:8088/#token",
		},
	}
}

// degradedStatus returns a status with one example of each kind of problem.
func degradedStatus() Status {
	s := healthyStatus()
	exitTime := noon.Add(-time.Second)
	for i, state := range []process.State{process.StateKilled, process.StatePaused} {
		n := &s.Nodes[i]
		n.State, n.Role, n.Term, n.Primary, n.Ready, n.Applied = state, "", 0, false, false, 0
	}
	s.Nodes[0].PID, s.Nodes[0].Uptime = 0, 0
	s.Nodes[0].Ended, s.Nodes[0].Exit = &exitTime, &process.Exit{Code: -1, Signal: "SIGKILL"}
	s.Nodes[2].Role, s.Nodes[2].Ready, s.Nodes[2].Lag, s.Nodes[2].Reason = "candidate", false, 3, "no leader is known"

	s.Balancer.State, s.Balancer.PID, s.Balancer.Exit = process.StateExited, 0, &process.Exit{Code: 1}
	s.Balancer.Ready, s.Balancer.Reason = false, "its state is exited (code 1)"
	s.Leader, s.Quorum = "", Quorum{Nodes: 3, Voters: 3, Running: 1, Needed: 2}
	return s
}

// wideStatus returns a status with the widest possible value in each column.
func wideStatus() Status {
	s := healthyStatus()
	for i := range s.Nodes {
		n := &s.Nodes[i]
		n.Role, n.State, n.PID = "candidate", process.StatePaused, 4194304
		n.Uptime, n.HTTP, n.Lag = 3600*24*99, "127.0.0.1:65087", 1234567
		n.Ready, n.CutOff, n.DirectAddr, n.ExtraDelayMS = false, true, "127.0.0.2:65087", 50
	}
	s.Nodes[0].Exit = &process.Exit{Signal: "SIGKILL"}
	s.Nodes[0].State = process.StateKilled
	return s
}

func TestStatusOutputMatchesGoldenFiles(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]Status{"healthy": healthyStatus(), "degraded": degradedStatus(), "wide": wideStatus()} {
		var b bytes.Buffer
		if err := (Text{}).WriteStatus(&b, s); err != nil {
			t.Fatal(err)
		}
		golden.Compare(t, "testdata/status-"+name+".golden", b.String())
		checkLineWidth(t, b.String())

		if name == "wide" {
			continue
		}
		raw, err := json.MarshalIndent(s, "", "  ")
		if err != nil {
			t.Fatal(err)
		}
		golden.Compare(t, "testdata/status-"+name+".json", string(raw)+"\n")
	}
}

// checkLineWidth fails the test if any line is wider than 80 columns.
func checkLineWidth(t *testing.T, text string) {
	t.Helper()
	for line := range strings.Lines(text) {
		if n := utf8.RuneCountInString(strings.TrimSuffix(line, "\n")); n > 80 {
			t.Errorf("line is %d columns wide, want at most 80: %s", n, line)
		}
	}
}

// Colours highlight problems without affecting column alignment.
func TestColouredOutputKeepsColumnsAligned(t *testing.T) {
	t.Parallel()
	var b bytes.Buffer
	text := Text{Colour: true}
	for _, err := range []error{
		text.WriteStatus(&b, degradedStatus()),
		text.WriteEvent(&b, Event{Time: noon, Kind: EventMajorityLost, Message: "the majority is lost"}),
		text.WriteEvent(&b, Event{Time: noon, Kind: EventStart, Message: "n2 was started"}),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}

	golden.Compare(t, "testdata/colours.golden", strings.ReplaceAll(b.String(), "\x1b", "ESC"))
}

func TestStartupSummaryMatchesGoldenFiles(t *testing.T) {
	t.Parallel()
	withBalancer, noBalancer := healthyStatus(), healthyStatus()
	noBalancer.Balancer, noBalancer.Temporary = nil, true

	for name, tc := range map[string]struct {
		status  Status
		command string
	}{
		"lb":   {withBalancer, "dengine-up"},
		"none": {noBalancer, "./bin/dengine-up --port-offset 100"},
	} {
		var b bytes.Buffer
		e := Event{
			Time:    noon,
			Kind:    EventReady,
			Message: "3 nodes are ready after 1.2 s; n2 is the leader in term 4",
			Status:  &tc.status,
		}
		if err := (Text{Command: tc.command}).WriteEvent(&b, e); err != nil {
			t.Fatal(err)
		}

		golden.Compare(t, "testdata/ready-"+name+".golden", b.String())
		checkLineWidth(t, b.String())
	}
}

func TestEventOutputMatchesGoldenFile(t *testing.T) {
	t.Parallel()
	var b bytes.Buffer
	for _, e := range []Event{
		{Time: noon, Kind: EventLeader, Message: "n1 died (SIGKILL); n3 is the leader in term 4; no leader for 38 ms"},
		{Time: noon, Kind: EventExit, Message: "n2 exited (code 1)", Log: []string{"disk full", "giving up"}, Start: "n2"},
	} {
		if err := (Text{Command: "dengine-up"}).WriteEvent(&b, e); err != nil {
			t.Fatal(err)
		}
	}

	golden.Compare(t, "testdata/events.golden", b.String())
}

// This covers the load command's output before, during and after a failover.
func TestLoadGeneratorOutputMatchesGoldenFiles(t *testing.T) {
	t.Parallel()
	steady := loadgen.Stats{Requests: 1000, P50: 900e3, P99: 2100e3, Slowest: loadgen.Request{Kind: "read", Latency: 5e6}, Stall: 6e6}
	failover := loadgen.Stats{
		Requests: 990, P50: 900e3, P99: 38e6, Slowest: loadgen.Request{Kind: "write", Latency: 41e6, ID: "9f3ac04bd2e1f00a"}, Stall: 40e6,
	}
	outage := loadgen.Stats{
		Requests: 12, Errors: 5, Reasons: map[string]int{"write: 503 no_leader not-applied": 4, "read: 503 no_leader": 1},
		P50: 900e3, P99: 10e9, Slowest: loadgen.Request{Kind: "write", Latency: 10e9, Failure: "503 no_leader not-applied"}, Stall: 1e9,
	}

	before, after := healthyStatus(), healthyStatus()
	after.Leader, after.Term = "n3", 5
	after.Nodes[1].State, after.Nodes[1].PID = process.StateKilled, 0
	after.Nodes[1].Exit = &process.Exit{Code: -1, Signal: "SIGKILL"}

	total, inconsistent := failover, outage
	total.Writes, total.Acked, inconsistent.Writes, inconsistent.Acked, inconsistent.Lost = 500, 500, 12, 7, 2
	path := loadgen.Stats{
		Requests: 100, Errors: 1, Reasons: map[string]int{"GET: status 200": 99, "GET: status 503": 1},
		P50: 900e3, P99: 2100e3, Slowest: loadgen.Request{Kind: "GET", Latency: 5e6}, Stall: 6e6,
	}

	var b, raw bytes.Buffer
	b.WriteString(LoadHeader)
	for _, err := range []error{
		Text{}.WriteLoad(&b, noon, steady, Changes(before, before)),
		Text{}.WriteLoad(&b, noon, failover, Changes(before, after)),
		Text{}.WriteLoad(&b, noon, outage, nil),
		Text{}.WriteLoad(&b, noon, path, nil),
		Text{}.WriteLoadTotal(&b, 30*time.Second, path),
		Text{}.WriteLoadTotal(&b, 30*time.Second, total),
		Text{}.WriteLoadTotal(&b, 30*time.Second, inconsistent),
		WriteDemo(&b, []DemoColumn{{"dengine-lb", total}, {"HAProxy", inconsistent}}),
		EncodeLoad(&raw, noon, 0, failover, Changes(before, after)),
		EncodeLoad(&raw, noon, 30*time.Second, inconsistent, nil),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}

	golden.Compare(t, "testdata/load.golden", b.String())
	checkLineWidth(t, b.String())
	golden.Compare(t, "testdata/load.json", raw.String())
}
