package routing

import (
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/dengine/dengine/lb/internal/pool"
)

func TestView(t *testing.T) {
	t.Parallel()
	up := func(http string, term uint64, primary bool) Node {
		return Node{Report: healthcheck.Report{Ready: true, Primary: primary, Term: term}, HTTP: http, Up: true, Backend: &Backend{}}
	}
	down := func(n Node) Node { n.Up = false; return n }
	suspect := func(n Node) Node { n.Suspect = true; return n }
	claim := func(n Node, claim uint64) Node { n.Claim = claim; return n }
	lagging := func(n Node) Node { n.Ready = false; return n }

	for name, c := range map[string]struct {
		nodes    []Node
		previous string
		leader   int
		readers  []int
	}{
		"none":                       {nil, "", -1, nil},
		"one leader":                 {[]Node{up("a", 1, false), up("b", 1, true)}, "", 1, []int{0, 1}},
		"highest term wins":          {[]Node{up("a", 3, true), up("b", 4, true), up("c", 2, true)}, "a", 1, []int{1}},
		"a follower's higher term":   {[]Node{up("a", 3, true), up("b", 9, false)}, "", 0, []int{0, 1}},
		"latest claim breaks ties":   {[]Node{claim(up("a", 0, true), 1), claim(up("b", 0, true), 3), claim(up("c", 0, true), 2)}, "a", 1, []int{0, 1, 2}},
		"an inferred leader":         {[]Node{down(up("a", 5, true)), up("b", 5, false)}, "", 0, []int{1}},
		"a suspect leader":           {[]Node{suspect(up("a", 5, true)), up("b", 5, false)}, "a", -1, []int{1}},
		"a leader that is not ready": {[]Node{lagging(up("a", 5, true)), up("b", 5, false)}, "", 0, []int{1}},
	} {
		v := newView(c.nodes, &View{Nodes: []Node{{HTTP: c.previous}}})
		if v.LeaderIndex != c.leader {
			t.Errorf("%s: LeaderIndex = %d, want %d", name, v.LeaderIndex, c.leader)
		}
		if len(v.Readers) != len(c.readers) {
			t.Errorf("%s: readers %v, want %v", name, v.Readers, c.readers)
			continue
		}
		for i := range c.readers {
			if v.Readers[i] != c.readers[i] {
				t.Errorf("%s: readers %v, want %v", name, v.Readers, c.readers)
			}
		}
	}
}

// A leader with an older term has been deposed but has not noticed yet. Its claim is accepted only
// if no backend with the newer term is up, since terms can start over when all backends restart.
func TestDeposedLeader(t *testing.T) {
	t.Parallel()
	node := func(http string, term uint64, up, primary bool) Node {
		return Node{Report: healthcheck.Report{Ready: true, Primary: primary, Term: term}, HTTP: http, Up: up, Backend: &Backend{}}
	}

	old := newView([]Node{node("a", 4, true, true), node("b", 5, true, true)}, nil)
	if old.LeaderIndex != 1 || old.Term != 5 {
		t.Fatalf("with two primaries, got leader %d in term %d, want leader 1 in term 5", old.LeaderIndex, old.Term)
	}

	for name, c := range map[string]struct {
		nodes  []Node
		leader int
	}{
		"new leader steps down":          {[]Node{node("a", 4, true, true), node("b", 5, true, false)}, -1},
		"another leader in the new term": {[]Node{node("a", 4, true, true), node("b", 5, true, false), node("c", 5, true, true)}, 2},
		"old leader is re-elected":       {[]Node{node("a", 6, true, true), node("b", 5, true, false)}, 0},
		"no node in the new term is up":  {[]Node{node("a", 4, true, true), node("b", 5, false, false)}, 0},
	} {
		if v := newView(c.nodes, old); v.LeaderIndex != c.leader {
			t.Errorf("%s: LeaderIndex = %d, want %d", name, v.LeaderIndex, c.leader)
		}
	}
}

// A leader should receive writes as soon as it is elected, without waiting for it to become the
// primary, provided that its term is the highest so far.
func TestElectedLeader(t *testing.T) {
	t.Parallel()
	a, b := &Backend{}, &Backend{}
	node := func(be *Backend, role healthcheck.Role, term uint64, primary bool) Node {
		return Node{Report: healthcheck.Report{Ready: true, Deduplicates: true, Role: role, Term: term, Primary: primary}, Up: true, Backend: be}
	}

	follower, leader := healthcheck.RoleFollower, healthcheck.RoleLeader
	before := newView([]Node{node(a, leader, 5, true), node(b, follower, 5, false)}, nil)
	elected := newView([]Node{node(a, follower, 5, false), node(b, leader, 6, false)}, before)
	claimed := newView([]Node{node(a, follower, 6, false), node(b, leader, 6, true)}, elected)

	for name, c := range map[string]struct {
		v       *View
		want    *Backend
		pending bool
	}{
		"before":         {before, a, false},
		"elected":        {elected, b, true},
		"claimed":        {claimed, b, false},
		"still pending":  {newView([]Node{node(a, follower, 6, false), node(b, leader, 6, false)}, elected), b, true},
		"stepped down":   {newView([]Node{node(a, follower, 6, false), node(b, follower, 6, false)}, elected), nil, false},
		"lost its lease": {newView([]Node{node(a, follower, 6, false), node(b, leader, 6, false)}, claimed), nil, false},
		"older term":     {newView([]Node{node(a, leader, 4, false), node(b, leader, 6, true)}, elected), b, false},
		"first leader":   {newView([]Node{node(a, leader, 5, false), node(b, follower, 5, false)}, newView(nil, nil)), nil, false},
		"newer term":     {newView([]Node{node(a, leader, 7, false), node(b, leader, 6, true)}, elected), a, true},
	} {
		if c.v.Leader() != c.want || c.v.IsLeaderPending != c.pending {
			t.Errorf("%s: got leader %p, pending %v, want %p, pending %v", name, c.v.Leader(), c.v.IsLeaderPending, c.want, c.pending)
		}
	}

	if sameRoutes(elected, claimed) {
		t.Error("sameRouting = true after the pending leader became the primary, so held writes would not be woken")
	}
}

func TestFormerPrimary(t *testing.T) {
	t.Parallel()
	be := &Backend{Pool: &pool.Pool{Addr: "a"}}
	one := func(claim, term uint64, primary bool) Node {
		return Node{Report: healthcheck.Report{Ready: primary, Primary: primary, Term: term}, Backend: be, Up: primary, Claim: claim}
	}
	other := func(claim, term uint64, primary bool) Node {
		return Node{Report: healthcheck.Report{Ready: true, Primary: primary, Term: term}, Backend: &Backend{Pool: &pool.Pool{Addr: "b"}}, Up: true, Claim: claim}
	}
	renamed := other(1, 0, true)
	renamed.Backend.Pool.Addr = "a"

	for name, c := range map[string]struct {
		nodes []Node
		want  bool
	}{
		"still the primary":             {[]Node{one(1, 0, true), other(0, 0, false)}, false},
		"unresponsive":                  {[]Node{one(1, 0, false), other(0, 0, false)}, false},
		"stepped down":                  {[]Node{one(0, 0, false), other(0, 0, false)}, true},
		"superseded by a later claim":   {[]Node{one(1, 0, false), other(2, 0, true)}, true},
		"hung, but has the later claim": {[]Node{one(2, 0, false), other(1, 0, true)}, false},
		"primary under a new name":      {[]Node{renamed}, false},
		"removed, and no primary":       {[]Node{other(0, 0, false)}, false},
		"removed, and another primary":  {[]Node{other(1, 0, true)}, true},
	} {
		if got := newView(c.nodes, nil).FormerPrimary(be); got != c.want {
			t.Errorf("%s: FormerPrimary = %v, want %v", name, got, c.want)
		}
	}
}

func TestReaderRoundRobin(t *testing.T) {
	t.Parallel()
	var nodes []Node
	for range 3 {
		nodes = append(nodes, Node{Report: healthcheck.Report{Ready: true}, Up: true, Backend: &Backend{}})
	}
	v := newView(nodes, nil)

	for turn := range uint64(6) {
		if be := v.PickReader(policy.APIKey, turn, nil); be != nodes[turn%3].Backend {
			t.Errorf("turn %d: got another backend, want that of node %d", turn, turn%3)
		}
	}

	tried := []*Backend{nodes[0].Backend, nodes[1].Backend}
	for turn := range uint64(3) {
		if be := v.PickReader(policy.APIKey, turn, tried); be != nodes[2].Backend {
			t.Errorf("turn %d: not the backend that was not tried", turn)
		}
	}

	if v.PickReader(policy.APIKey, 0, append(tried, nodes[2].Backend)) != nil {
		t.Error("a backend was returned although all were tried")
	}
}

func TestHungBackendIsLast(t *testing.T) {
	t.Parallel()
	var nodes []Node
	for range 3 {
		nodes = append(nodes, Node{Report: healthcheck.Report{Ready: true}, Up: true, Backend: &Backend{}})
	}
	v := newView(nodes, nil)
	sick := nodes[1].Backend
	sick.Outlier.MarkHung(0)

	for turn := range uint64(6) {
		if v.PickReader(policy.APIKey, turn, nil) == sick {
			t.Errorf("turn %d: PickReader chose the hung backend although others were available", turn)
		}
	}

	if v.PickReader(policy.APIKey, 0, []*Backend{nodes[0].Backend, nodes[2].Backend}) != sick {
		t.Error("the only remaining backend gets no reads")
	}
}

func TestShouldMoveRead(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		waits Node // the backend on which the read is pending
		other bool // another backend can serve reads
		want  bool
	}{
		"healthy":                 {Node{Report: healthcheck.Report{Ready: true}, Up: true}, true, false},
		"has no leader":           {Node{Up: true}, true, true},
		"no backend has a leader": {Node{Up: true}, false, false},
		"fails its checks":        {Node{}, true, true},
	} {
		be := &Backend{}
		c.waits.Backend = be
		other := Node{Report: healthcheck.Report{Ready: c.other}, Up: true, Backend: &Backend{}}
		if got := newView([]Node{c.waits, other}, nil).ShouldMoveRead(be); got != c.want {
			t.Errorf("%s: ShouldMoveRead = %v, want %v", name, got, c.want)
		}
	}
}

// Reads outside the node API go to the backend with the fewest requests in flight, with ties broken
// round robin.
func TestReaderLeastBusy(t *testing.T) {
	t.Parallel()
	var nodes []Node
	for _, busy := range []int64{2, 1, 5, 1} {
		be := &Backend{}
		be.InFlight.Store(busy)
		nodes = append(nodes, Node{Report: healthcheck.Report{Ready: true}, Up: true, Backend: be})
	}
	v := newView(nodes, nil)

	counts := make(map[*Backend]int)
	for turn := range uint64(8) {
		counts[v.PickReader(policy.APINone, turn, nil)]++
	}
	if counts[nodes[1].Backend] != 4 || counts[nodes[3].Backend] != 4 {
		t.Errorf("the backends with one request got %d and %d of 8 requests", counts[nodes[1].Backend], counts[nodes[3].Backend])
	}
}

// The leaderless period lasts until the new leader accepts writes, not just until it is elected.
func TestTimeWithoutALeader(t *testing.T) {
	t.Parallel()
	began := time.Now()
	v := &View{LeaderIndex: -1}
	v.recordTakeover(nil, began)

	for i, c := range []struct {
		leader   int
		pending  bool
		epoch    uint64
		tookOver int // in seconds; each step takes one second
		gap      int
	}{
		{0, false, 1, 1, 1},
		{0, false, 1, 1, 1},
		{-1, false, 1, 1, 1},
		{1, true, 2, 1, 1},
		{1, false, 2, 5, 2},
		{0, false, 3, 6, 0}, // direct handover with no gap
	} {
		next := &View{LeaderIndex: c.leader, IsLeaderPending: c.pending, Epoch: c.epoch}
		next.recordTakeover(v, began.Add(time.Duration(i+1)*time.Second))
		v = next
		if took := v.TookOver.Sub(began); took != time.Duration(c.tookOver)*time.Second || v.Gap != time.Duration(c.gap)*time.Second {
			t.Errorf("step %d: since %v, after %v, want %ds and %ds", i+1, took, v.Gap, c.tookOver, c.gap)
		}
	}
}
