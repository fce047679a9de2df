package routing

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// Every state other than StateUp must come with a reason.
func TestUnhealthyNodeStatesIncludeAReason(t *testing.T) {
	t.Parallel()
	hung := &Backend{}
	hung.Outlier.MarkHung(0)

	for name, c := range map[string]struct {
		in     Node
		want   State
		reason string
	}{
		"up":   {Node{Report: healthcheck.Report{Ready: true, Term: 5}, Up: true}, StateUp, ""},
		"new":  {Node{}, StateUnchecked, "no check"},
		"down": {Node{Report: healthcheck.Report{Reason: "/health answers 302"}}, StateDown, "/health answers 302"},
		"refused": {
			Node{Report: healthcheck.Report{Ready: true, Reason: "connection refused"}, Up: true, Suspect: true},
			StateSuspect, "connection refused",
		},
		"deposed": {
			Node{Report: healthcheck.Report{Ready: true, Primary: true, Term: 4}, Up: true},
			StateDeposed, "term 4, but another backend is the leader in term 5",
		},
		"not ready": {Node{Report: healthcheck.Report{Reason: "no leader is known"}, Up: true}, StateUnready, "no leader is known"},
		"no reason": {
			Node{Report: healthcheck.Report{Role: healthcheck.RoleCandidate, Term: 5}, Up: true},
			StateUnready, "candidate in term 5",
		},
		"hangs": {Node{Report: healthcheck.Report{Ready: true}, Up: true, Backend: hung}, StateHung, "no usable response"},
	} {
		if c.in.Backend == nil {
			c.in.Backend = &Backend{}
		}
		leader := Node{Report: healthcheck.Report{Ready: true, Primary: true, Term: 5}, Up: true, Backend: &Backend{}}
		nodes := []arbiter.Node{leader.Node, c.in.Node}
		new(arbiter.Order).MarkDeposed(nodes, 0, leader.Term)
		c.in.Node = nodes[1]
		v := viewOf([]Node{leader, c.in}, nil)

		t.Run(name, func(t *testing.T) {
			state, reason := v.nodeState(v.Nodes[1])
			if state != c.want {
				t.Errorf("backend state = %s, want %s", state, c.want)
			}
			if !strings.Contains(reason, c.reason) {
				t.Errorf("reason for the backend's state = %q, want it to contain %q", reason, c.reason)
			}
			if state == StateUp && reason != "" {
				t.Errorf("the backend is up but has failure reason %q, want none", reason)
			}
		})
	}
}

// Lasting changes should be logged, but not every check or request.
func TestBriefChangesInBackendStateAreNotLogged(t *testing.T) {
	t.Parallel()
	now := time.Now()
	condition := func(ago time.Duration, s State, reason string) Condition { return Condition{s, now.Add(-ago), reason} }

	for name, c := range map[string]struct {
		logged loggedCondition
		now    Condition
		want   bool
	}{
		"the first check": {loggedCondition{}, condition(0, StateDown, "a"), true},
		"no check yet":    {loggedCondition{}, condition(0, StateUnchecked, "a"), false},
		"still unchecked": {loggedCondition{}, condition(logDelay, StateUnchecked, "a"), true},
		"unchanged": {
			loggedCondition{condition(time.Hour, StateDown, "a"), now.Add(-time.Hour)},
			condition(time.Hour, StateDown, "a"), false,
		},
		"another reason": {
			loggedCondition{condition(time.Hour, StateDown, "a"), now.Add(-time.Second)},
			condition(time.Hour, StateDown, "b"), false,
		},
		"another reason later": {
			loggedCondition{condition(time.Hour, StateDown, "a"), now.Add(-reasonInterval)},
			condition(time.Hour, StateDown, "b"), true,
		},
		"recovered": {loggedCondition{condition(time.Hour, StateDown, "a"), now}, condition(0, StateUp, ""), true},
		"an election": {
			loggedCondition{condition(time.Hour, StateUp, ""), now},
			condition(time.Second, StateUnready, "a"), false,
		},
		"long election": {
			loggedCondition{condition(time.Hour, StateUp, ""), now},
			condition(logDelay, StateUnready, "a"), true,
		},
	} {
		if got := c.logged.shouldLog(c.now, now); got != c.want {
			t.Errorf("%s: shouldLog = %v, want %v", name, got, c.want)
		}
	}
}
