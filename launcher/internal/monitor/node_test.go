package monitor

import (
	"errors"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
)

func TestMonitorExplainsWhyClusterIsNotReady(t *testing.T) {
	t.Parallel()

	// healthyNodes returns three ready nodes that agree on n2 as the leader.
	healthyNodes := func() []Node {
		var out []Node
		for _, id := range []string{"n1", "n2", "n3"} {
			r := healthcheck.Report{ID: id, Role: healthcheck.RoleFollower, Term: 3, Ready: true, Primary: id == "n2"}
			r.Leader.ID = "n2"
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
