package membership_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
)

// members returns a configuration with the given names. Each id is the name in upper case, and a
// trailing "?" marks a learner.
func members(names ...string) membership.Configuration {
	var out membership.Configuration
	for _, n := range names {
		name, learner := strings.CutSuffix(n, "?")
		out = append(out, membership.Server{ID: strings.ToUpper(name), Attributes: membership.Attributes{Name: name, Raft: name + ":1"}, Voter: !learner})
	}
	return out
}

func set(ids ...string) map[string]bool {
	out := map[string]bool{}
	for _, id := range ids {
		out[id] = true
	}
	return out
}

// replacement is node b after its data directory has been wiped.
var replacement = membership.Server{ID: "NEW", Attributes: membership.Attributes{Name: "b", Raft: "b:1"}}

func TestNext(t *testing.T) {
	t.Parallel()
	anyName := func(string) bool { return true }
	moved := membership.Server{ID: "B", Attributes: membership.Attributes{Name: "b", Raft: "elsewhere:1"}}

	for _, c := range []struct {
		name  string
		state membership.State
		want  string
	}{
		{"nothing to do", membership.State{Latest: members("a", "b", "c")}, "no change"},
		{"an applicant", membership.State{Latest: members("a"), Applicants: members("b?")}, "add learner b (B)"},
		{"an applicant whose name is not allowed", membership.State{Latest: members("a"), Applicants: members("b?"), NameAllowed: func(string) bool { return false }}, "no change"},
		{"an applicant from an unexpected address", membership.State{Latest: members("a"), Applicants: []membership.Server{{ID: "B", Attributes: membership.Attributes{Name: "b", Raft: "unexpected:1"}}}}, "no change"},
		{"an applicant during another change", membership.State{Latest: members("a"), Applicants: members("b?"), Self: "unsettled"}, "no change"},
		{"a replacement for a member that still runs", membership.State{Latest: members("a", "b", "c"), Applicants: []membership.Server{replacement}}, "no change"},
		{"a replacement for a lost member", membership.State{Latest: members("a", "b", "c"), Applicants: []membership.Server{replacement}, Gone: set("B")}, "add learner b (NEW)"},
		{"the replacement has not caught up", membership.State{Latest: append(members("a", "b", "c"), replacement), Gone: set("B"), Follows: set("A", "C", "NEW")}, "no change"},
		{"the replacement has caught up", membership.State{Latest: append(members("a", "b", "c"), replacement), Gone: set("B"), CaughtUp: set("NEW"), Follows: set("A", "C", "NEW")}, "remove b (B)"},
		{"the replacement has caught up, but another voter is down", membership.State{Latest: append(members("a", "b", "c"), replacement), Gone: set("B"), CaughtUp: set("NEW"), Follows: set("A", "NEW")}, "no change"},
		{"the lost member was removed", membership.State{Latest: append(members("a", "c"), replacement), CaughtUp: set("NEW"), Follows: set("A", "C", "NEW")}, "promote b (NEW)"},
		{"a learner that must not be promoted", membership.State{Latest: members("a", "c", "b?"), CaughtUp: set("B"), StaysLearner: set("B"), Follows: set("A", "B", "C")}, "no change"},
		{"one of two learners has caught up with a single voter", membership.State{Latest: members("a", "b?", "c?"), CaughtUp: set("B"), Follows: set("A", "B", "C")}, "no change"},
		{"two learners have caught up with a single voter", membership.State{Latest: members("a", "b?", "c?"), CaughtUp: set("B", "C"), Follows: set("A", "B", "C")}, "promote b (B)"},
		{"the only learner has caught up with a single voter", membership.State{Latest: members("a", "b?"), CaughtUp: set("B"), Follows: set("A", "B")}, "promote b (B)"},
		{"a member with new addresses", membership.State{Latest: members("a", "b", "c"), Moved: map[string]membership.Server{"B": moved}}, "change addresses of b (B)"},
	} {
		c.state.IsSettled = c.state.Self != "unsettled"
		if c.state.NameAllowed == nil {
			c.state.NameAllowed = anyName
		}
		c.state.IsExpected = func(a membership.Server) bool { return a.Raft != "unexpected:1" }
		if got := membership.Next(c.state); got.String() != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestRemoval(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		remove  string
		latest  membership.Configuration
		follows map[string]bool
		want    error
	}{
		{"a follower", "b", members("a", "b", "c"), set("A", "B", "C"), nil},
		{"a follower that is down", "b", members("a", "b", "c"), set("A", "C"), nil},
		{"a follower while another one is down", "b", members("a", "b", "c"), set("A", "B"), membership.ErrNoMajority},
		{"one of five members while another one is down", "b", members("a", "b", "c", "d", "e"), set("A", "B", "C", "D"), nil},
		{"one of two voters", "b", members("a", "b"), set("A"), nil},
		{"a learner while a voter is down", "d", members("a", "b", "c", "d?"), set("A", "B"), nil},
		{"the leader", "a", members("a", "b", "c"), set("A", "B", "C"), membership.ErrLeads},
		{"the last voter", "a", members("a", "b?"), set("A", "B"), membership.ErrLastVoter},
		{"an unknown name", "x", members("a", "b", "c"), set("A", "B", "C"), membership.ErrNotMember},
	} {
		s := membership.State{Self: "A", IsSettled: true, Latest: c.latest, Follows: c.follows}
		got, err := s.Removal(c.remove)
		if !errors.Is(err, c.want) || err == nil && got.Server.Name != c.remove {
			t.Errorf("%s: got change %q and error %v, want error %v", c.name, got, err, c.want)
		}
		if s.IsSettled = false; err == nil {
			if _, err := s.Removal(c.remove); !errors.Is(err, membership.ErrNotSettled) {
				t.Errorf("%s, during another change: got %v, want ErrNotSettled", c.name, err)
			}
		}
	}
}

func TestFirstStep(t *testing.T) {
	t.Parallel()
	names := []string{"a", "b", "c"}
	directory := func(name, cluster string, names ...string) membership.Directory {
		return membership.Directory{Self: membership.Self{ID: name, Name: name, Cluster: cluster}, Empty: cluster == "", InitialMembers: names}
	}

	for _, c := range []struct {
		name    string
		self    string
		answers []membership.Directory
		want    membership.Step
		reason  string
	}{
		{"no other node answers", "a", nil, membership.Wait, "waiting for b and c"},
		{"one node is missing", "a", []membership.Directory{directory("b", "", names...)}, membership.Wait, "waiting for c"},
		{"all nodes answer", "a", []membership.Directory{directory("b", "", names...), directory("c", "", names...)}, membership.Bootstrap, ""},
		{"all nodes answer, and another one bootstraps the cluster", "b", []membership.Directory{directory("a", "", names...), directory("c", "", names...)}, membership.Wait, "waiting for a"},
		{"one node has data", "a", []membership.Directory{directory("b", "old", "b")}, membership.Join, ""},
		{"two nodes have data of different clusters", "a", []membership.Directory{directory("b", "old", "b"), directory("c", "other", "c")}, membership.Wait, "b belongs to cluster old but c belongs to cluster other"},
		{"a further node is no initial member", "a", []membership.Directory{directory("b", "", names...), directory("d", "", names...)}, membership.Wait, "waiting for c"},
		{"a further node bootstraps nothing", "d", []membership.Directory{directory("a", "", names...), directory("b", "", names...), directory("c", "", names...)}, membership.Wait, "waiting for a"},
		{"only a further node has data", "a", []membership.Directory{directory("b", "", names...), directory("c", "", names...), directory("d", "old", names...)}, membership.Join, ""},
		{"a neighbour has data", "a", []membership.Directory{directory("b", "", names...), directory("c", "", names...), directory("d", "other", "d", "e")}, membership.Bootstrap, ""},
		{"the lists differ", "a", []membership.Directory{directory("b", "", "b", "a", "d"), directory("c", "", names...)}, membership.Wait, "use the same list on every node"},
	} {
		answers := map[string]membership.Directory{}
		for _, a := range c.answers {
			answers[a.Self.Name] = a
		}
		step, reason := membership.FirstStep(directory(c.self, "", names...), answers, true)
		if step != c.want || !strings.Contains(reason, c.reason) {
			t.Errorf("%s: got step %d and reason %q, want %d and %q", c.name, step, reason, c.want, c.reason)
		}
	}

	if step, reason := membership.FirstStep(directory("a", "", "a"), nil, true); step != membership.Bootstrap {
		t.Errorf("single-node cluster: step = %d (reason: %q), want Bootstrap", step, reason)
	}
}

func TestReceive(t *testing.T) {
	t.Parallel()
	self := membership.Self{Cluster: "c", ID: "m1", Name: "a"}
	from := membership.Self{Cluster: "c", ID: "m2", Name: "b"}

	for _, c := range []struct {
		name  string
		self  membership.Self
		hello membership.Hello
		adopt string
		want  error
	}{
		{"from another member", self, membership.Hello{From: from, To: "m1"}, "", nil},
		{"to the previous member at this address", self, membership.Hello{From: from, To: "m0"}, "", membership.ErrOtherMember},
		{"from another cluster", self, membership.Hello{From: membership.Self{Cluster: "d", ID: "m2"}, To: "m1"}, "", membership.ErrOtherCluster},
		{"from another cluster to another member", self, membership.Hello{From: membership.Self{Cluster: "d", ID: "m2"}, To: "m0"}, "", membership.ErrOtherCluster},
		{"to an empty directory", membership.Self{ID: "m1"}, membership.Hello{From: from, To: "m1"}, "c", nil},
		{"from an empty directory", self, membership.Hello{From: membership.Self{ID: "m2"}, To: "m1"}, "", membership.ErrOtherCluster},
	} {
		adopt, err := membership.Receive(c.self, c.hello)
		if adopt != c.adopt || !errors.Is(err, c.want) {
			t.Errorf("%s: got cluster %q and error %v, want %q and %v", c.name, adopt, err, c.adopt, c.want)
		}
	}
}

func TestAddress(t *testing.T) {
	t.Parallel()
	for _, s := range []membership.Server{
		{ID: "m1", Attributes: membership.Attributes{Name: "a", Raft: "a:1", HTTP: "a:2", Health: "a:3"}},
		{ID: "m1", Attributes: membership.Attributes{Name: "a", Raft: "[::1]:1"}},
	} {
		if attrs, err := membership.ParseAddress(s.ID, s.Address()); err != nil || attrs != s.Attributes {
			t.Errorf("ParseAddress(%q) = %+v, %v, want %+v", s.Address(), attrs, err, s.Attributes)
		}
		if again, err := membership.ParseServer(s.Address()); err != nil || again != s {
			t.Errorf("ParseServer(%q) = %+v, %v, want %+v", s.Address(), again, err, s)
		}
	}

	for _, bad := range []string{"", "host:1", "m2 a a:1 - -", "m1 a a:1", "m1 a a:1 b c d"} {
		if attrs, err := membership.ParseAddress("m1", bad); err == nil {
			t.Errorf("ParseAddress(%q) = %+v, want an error", bad, attrs)
		}
	}
}
