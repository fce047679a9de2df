package terms

import (
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"github.com/google/go-cmp/cmp"
)

// A fakeBackend has an identity, but no facts.
type fakeBackend struct {
	arbiter.Backend
	name string
}

func (be *fakeBackend) String() string { return be.name }

// elect returns the Decision in which an Arbiter chooses among nodes.
func elect(nodes []arbiter.Node, old *arbiter.Decision) *arbiter.Decision {
	d := new(arbiter.Decision)
	New().elect(d, nodes, old, time.Now())
	return d
}

func TestRoutingDependsOnNodeHealth(t *testing.T) {
	t.Parallel()
	up := func(http string, term uint64, primary bool) arbiter.Node {
		return arbiter.Node{Report: healthcheck.Report{Ready: true, Primary: primary, Term: term}, HTTP: http, Up: true, Backend: new(fakeBackend)}
	}
	down := func(n arbiter.Node) arbiter.Node { n.Up = false; return n }
	suspect := func(n arbiter.Node) arbiter.Node { n.Suspect = true; return n }
	claim := func(n arbiter.Node, claim uint64) arbiter.Node { n.Claim = claim; return n }
	lagging := func(n arbiter.Node) arbiter.Node { n.Ready = false; return n }

	for name, c := range map[string]struct {
		nodes   []arbiter.Node
		leader  int
		readers []int
	}{
		"none":                     {nil, -1, nil},
		"one leader":               {[]arbiter.Node{up("a", 1, false), up("b", 1, true)}, 1, []int{0, 1}},
		"highest term wins":        {[]arbiter.Node{up("a", 3, true), up("b", 4, true), up("c", 2, true)}, 1, []int{1}},
		"a follower's higher term": {[]arbiter.Node{up("a", 3, true), up("b", 9, false)}, 0, []int{0, 1}},
		"latest claim breaks ties": {
			[]arbiter.Node{claim(up("a", 0, true), 1), claim(up("b", 0, true), 3), claim(up("c", 0, true), 2)},
			1, []int{0, 1, 2},
		},
		"an inferred leader":         {[]arbiter.Node{down(up("a", 5, true)), up("b", 5, false)}, 0, []int{1}},
		"a suspect leader":           {[]arbiter.Node{suspect(up("a", 5, true)), up("b", 5, false)}, -1, []int{1}},
		"a leader that is not ready": {[]arbiter.Node{lagging(up("a", 5, true)), up("b", 5, false)}, 0, []int{1}},
	} {
		v := elect(c.nodes, nil)
		if v.LeaderIndex != c.leader {
			t.Errorf("%s: LeaderIndex = %d, want %d", name, v.LeaderIndex, c.leader)
		}
		if diff := cmp.Diff(c.readers, v.Readers); diff != "" {
			t.Errorf("%s: wrong backends chosen for reads (-want +got):\n%s", name, diff)
		}
	}
}

// A leader with an older term has been deposed but has not noticed yet. Its claim is accepted only
// if no backend with the newer term is up, since terms can start over when all backends restart.
func TestDeposedLeaderIsIgnored(t *testing.T) {
	t.Parallel()
	node := func(http string, term uint64, up, primary bool) arbiter.Node {
		return arbiter.Node{Report: healthcheck.Report{Ready: true, Primary: primary, Term: term}, HTTP: http, Up: up, Backend: new(fakeBackend)}
	}

	old := elect([]arbiter.Node{node("a", 4, true, true), node("b", 5, true, true)}, nil)
	if old.LeaderIndex != 1 || old.Term != 5 {
		t.Fatalf("when two nodes claim to be leader, node %d in term %d was chosen, want node 1 in term 5", old.LeaderIndex, old.Term)
	}

	for name, c := range map[string]struct {
		nodes  []arbiter.Node
		leader int
	}{
		"new leader steps down":          {[]arbiter.Node{node("a", 4, true, true), node("b", 5, true, false)}, -1},
		"another leader in the new term": {[]arbiter.Node{node("a", 4, true, true), node("b", 5, true, false), node("c", 5, true, true)}, 2},
		"old leader is re-elected":       {[]arbiter.Node{node("a", 6, true, true), node("b", 5, true, false)}, 0},
		"no node in the new term is up":  {[]arbiter.Node{node("a", 4, true, true), node("b", 5, false, false)}, 0},
	} {
		if v := elect(c.nodes, old); v.LeaderIndex != c.leader {
			t.Errorf("%s: LeaderIndex = %d, want %d", name, v.LeaderIndex, c.leader)
		}
	}
}

// A leader should receive writes as soon as it is elected, without waiting for it to become the
// primary, provided that its term is the highest so far.
func TestLeaderReceivesWritesAsSoonAsItIsElected(t *testing.T) {
	t.Parallel()
	a, b := &fakeBackend{name: "a"}, &fakeBackend{name: "b"}
	node := func(be arbiter.Backend, role healthcheck.Role, term uint64, primary bool) arbiter.Node {
		report := healthcheck.Report{Ready: true, Deduplicates: true, Role: role, Term: term, Primary: primary}
		return arbiter.Node{Report: report, Up: true, Backend: be}
	}

	follower, leader := healthcheck.RoleFollower, healthcheck.RoleLeader
	before := elect([]arbiter.Node{node(a, leader, 5, true), node(b, follower, 5, false)}, nil)
	elected := elect([]arbiter.Node{node(a, follower, 5, false), node(b, leader, 6, false)}, before)
	claimed := elect([]arbiter.Node{node(a, follower, 6, false), node(b, leader, 6, true)}, elected)

	for name, c := range map[string]struct {
		v       *arbiter.Decision
		want    arbiter.Backend
		pending bool
	}{
		"before":         {before, a, false},
		"elected":        {elected, b, true},
		"claimed":        {claimed, b, false},
		"still pending":  {elect([]arbiter.Node{node(a, follower, 6, false), node(b, leader, 6, false)}, elected), b, true},
		"stepped down":   {elect([]arbiter.Node{node(a, follower, 6, false), node(b, follower, 6, false)}, elected), nil, false},
		"lost its lease": {elect([]arbiter.Node{node(a, follower, 6, false), node(b, leader, 6, false)}, claimed), nil, false},
		"older term":     {elect([]arbiter.Node{node(a, leader, 4, false), node(b, leader, 6, true)}, elected), b, false},
		"first leader":   {elect([]arbiter.Node{node(a, leader, 5, false), node(b, follower, 5, false)}, elect(nil, nil)), nil, false},
		"newer term":     {elect([]arbiter.Node{node(a, leader, 7, false), node(b, leader, 6, true)}, elected), a, true},
	} {
		if got := c.v.Leader(); got != c.want {
			t.Errorf("%s: leader = %v, want %v", name, got, c.want)
		}
		if c.v.LeaderPending != c.pending {
			t.Errorf("%s: LeaderPending = %v, want %v", name, c.v.LeaderPending, c.pending)
		}
	}
}
