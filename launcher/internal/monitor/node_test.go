package monitor

import (
	"errors"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/google/go-cmp/cmp"
)

func TestMonitorExplainsWhyClusterIsNotReady(t *testing.T) {
	t.Parallel()

	// healthyNodes returns three ready nodes that agree on n2 as the leader.
	healthyNodes := func() []Node {
		var out []Node
		for _, id := range []string{"n1", "n2", "n3"} {
			r := healthcheck.Report{ID: id, Role: healthcheck.RoleFollower, Term: 3, Ready: true, Primary: id == "n2"}
			r.Leader.ID = "n2"
			r.Members = []healthcheck.Member{{ID: "n1", Voter: true}, {ID: "n2", Voter: true}, {ID: "n3", Voter: true}}
			out = append(out, Node{Name: id, running: true, Up: true, Report: r})
		}
		return out
	}

	for name, tc := range map[string]struct {
		modify func(n []Node)
		want   string
	}{
		"all agree":                {func([]Node) {}, ""},
		"a node is not running":    {func(n []Node) { n[1].running = false }, "n2 is not running"},
		"a node has not responded": {func(n []Node) { n[0].Up = false }, "n1 has not responded to a health check yet"},
		"a node refuses connections": {
			func(n []Node) { n[0].Up, n[0].Err = false, errors.New("connection refused") },
			"n1 is failing its health check: connection refused",
		},
		"a node is not ready": {
			func(n []Node) { n[2].Report.Ready, n[2].Report.Reason = false, "disk" },
			"n3 is not ready (follower in term 3): disk",
		},
		"a node has no leader": {
			func(n []Node) { n[2].Report.Leader.ID = "" },
			`n1 follows "n2" in term 3, n3 follows "" in term 3`,
		},
		"nodes disagree on the leader": {
			func(n []Node) { n[2].Report.Leader.ID = "n3" },
			`n1 follows "n2" in term 3, n3 follows "n3" in term 3`,
		},
		"nodes disagree on the term": {func(n []Node) { n[2].Report.Term = 4 }, `n3 follows "n2" in term 4`},
		"leader is not yet the primary": {
			func(n []Node) { n[1].Report.Primary = false },
			"n2 is the leader but is not accepting writes yet",
		},
		"leader is paused": {func(n []Node) { n[1].paused = true }, "n2 is not ready"},
		"a node has not seen a promotion": {
			func(n []Node) { n[0].Report.Members[2].Voter = false },
			"n3 is not a voter yet",
		},
		"a node will never be promoted": {
			func(n []Node) { n[0].Report.Members[2].Voter, n[2].Report.PermanentLearner = false, true },
			"",
		},
	} {
		t.Run(name, func(t *testing.T) {
			nodes := healthyNodes()
			tc.modify(nodes)

			got := WhyNotReady(nodes)
			if tc.want == "" && got != "" {
				t.Errorf("WhyNotReady = %q, want an empty string", got)
			}
			if !strings.Contains(got, tc.want) {
				t.Errorf("WhyNotReady = %q, want it to contain %q", got, tc.want)
			}
		})
	}
}

func TestStrandedNodes(t *testing.T) {
	voters := func(names ...string) (members []healthcheck.Member) {
		for _, name := range names {
			members = append(members, healthcheck.Member{ID: name, Member: "old-" + name, Voter: true})
		}
		return members
	}
	intact := func(name string, members []healthcheck.Member) Node {
		return Node{Name: name, Up: true, Report: healthcheck.Report{Cluster: "c", Member: "old-" + name, Members: members}}
	}
	empty := func(name, member string) Node {
		return Node{Name: name, Up: true, Report: healthcheck.Report{Member: member}}
	}
	three := voters("n1", "n2", "n3")

	for name, tt := range map[string]struct {
		nodes []Node
		want  []string
	}{
		"two of three lost":  {[]Node{intact("n1", three), empty("n2", "x"), empty("n3", "y")}, []string{"n1"}},
		"one of two lost":    {[]Node{intact("n1", three[:2]), empty("n2", "x")}, []string{"n1"}},
		"one of three lost":  {nodes: []Node{intact("n1", three), intact("n2", three), empty("n3", "y")}},
		"bootstrapping":      {nodes: []Node{intact("n1", three), empty("n2", "old-n2"), empty("n3", "old-n3")}},
		"recovered":          {nodes: []Node{intact("n1", three[:1]), empty("n2", "x"), empty("n3", "y")}},
		"outdated survivor":  {nodes: []Node{intact("n1", three[:2]), empty("n2", "x"), intact("n3", three)}},
		"one not responding": {nodes: []Node{intact("n1", three[:2]), empty("n2", "x"), {Name: "n3"}}},
	} {
		if diff := cmp.Diff(tt.want, StrandedNodes(tt.nodes)); diff != "" {
			t.Errorf("%s: StrandedNodes (-want +got):\n%s", name, diff)
		}
	}
}
