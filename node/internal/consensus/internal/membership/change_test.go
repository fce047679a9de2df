package membership_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/google/go-cmp/cmp"
)

// members returns a configuration with the given names. Each id is the name in upper case, and a
// trailing "?" marks a learner.
func members(names ...string) membership.Configuration {
	var out membership.Configuration
	for _, n := range names {
		name, learner := strings.CutSuffix(n, "?")
		attrs := membership.Attributes{Name: name, Raft: name + ":1"}
		out = append(out, membership.Server{ID: strings.ToUpper(name), Attributes: attrs, Voter: !learner})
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

func TestLeaderChoosesCorrectNextMembershipChange(t *testing.T) {
	t.Parallel()
	anyName := func(string) bool { return true }
	moved := membership.Server{ID: "B", Attributes: membership.Attributes{Name: "b", Raft: "elsewhere:1"}}

	for _, tc := range []struct {
		name  string
		state membership.State
		want  string
	}{
		{"nothing to do", membership.State{Latest: members("a", "b", "c")}, "no change"},
		{"applicant", membership.State{Latest: members("a"), Applicants: members("b?")}, "add learner b (B)"},
		{"applicant with a disallowed name", membership.State{
			Latest: members("a"), Applicants: members("b?"), NameAllowed: func(string) bool { return false },
		}, "no change"},
		{"applicant from an unexpected address", membership.State{
			Latest:     members("a"),
			Applicants: []membership.Server{{ID: "B", Attributes: membership.Attributes{Name: "b", Raft: "unexpected:1"}}},
		}, "no change"},
		{"applicant during another change", membership.State{
			Latest: members("a"), Applicants: members("b?"), Self: "unsettled",
		}, "no change"},
		{"replacement for a running member", membership.State{
			Latest: members("a", "b", "c"), Applicants: []membership.Server{replacement},
		}, "no change"},
		{"replacement for a lost member", membership.State{
			Latest: members("a", "b", "c"), Applicants: []membership.Server{replacement}, Gone: set("B"),
		}, "add learner b (NEW)"},
		{"replacement has not caught up", membership.State{
			Latest: append(members("a", "b", "c"), replacement), Gone: set("B"), Following: set("A", "C", "NEW"),
		}, "no change"},
		{"replacement has caught up", membership.State{
			Latest: append(members("a", "b", "c"), replacement), Gone: set("B"),
			CaughtUp: set("NEW"), Following: set("A", "C", "NEW"),
		}, "remove b (B)"},
		{"replacement has caught up but another voter is down", membership.State{
			Latest: append(members("a", "b", "c"), replacement), Gone: set("B"),
			CaughtUp: set("NEW"), Following: set("A", "NEW"),
		}, "no change"},
		{"lost member has been removed", membership.State{
			Latest: append(members("a", "c"), replacement), CaughtUp: set("NEW"), Following: set("A", "C", "NEW"),
		}, "promote b (NEW)"},
		{"permanent learner", membership.State{
			Latest: members("a", "c", "b?"), CaughtUp: set("B"), PermanentLearners: set("B"), Following: set("A", "B", "C"),
		}, "no change"},
		{"single voter with one of two learners caught up", membership.State{
			Latest: members("a", "b?", "c?"), CaughtUp: set("B"), Following: set("A", "B", "C"),
		}, "no change"},
		{"single voter with both learners caught up", membership.State{
			Latest: members("a", "b?", "c?"), CaughtUp: set("B", "C"), Following: set("A", "B", "C"),
		}, "promote b (B)"},
		{"single voter with its only learner caught up", membership.State{
			Latest: members("a", "b?"), CaughtUp: set("B"), Following: set("A", "B"),
		}, "promote b (B)"},
		{"member with new addresses", membership.State{
			Latest: members("a", "b", "c"), Moved: map[string]membership.Server{"B": moved},
		}, "change addresses of b (B)"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tc.state.Settled = tc.state.Self != "unsettled"
			if tc.state.NameAllowed == nil {
				tc.state.NameAllowed = anyName
			}
			tc.state.HasExpectedAddr = func(a membership.Server) bool { return a.Raft != "unexpected:1" }

			if got := membership.Next(tc.state); got.String() != tc.want {
				t.Errorf("next membership change = %q, want %q", got, tc.want)
			}
		})
	}
}

func TestMemberIsRemovedOnlyWhenSafe(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name      string
		remove    string
		latest    membership.Configuration
		following map[string]bool
		want      error
	}{
		{"a follower", "b", members("a", "b", "c"), set("A", "B", "C"), nil},
		{"a follower that is down", "b", members("a", "b", "c"), set("A", "C"), nil},
		{"a follower while another one is down", "b", members("a", "b", "c"), set("A", "B"), membership.ErrNoMajority},
		{"one of five members while another one is down", "b", members("a", "b", "c", "d", "e"), set("A", "B", "C", "D"), nil},
		{"one of two voters", "b", members("a", "b"), set("A"), nil},
		{"a learner while a voter is down", "d", members("a", "b", "c", "d?"), set("A", "B"), nil},
		{"the leader", "a", members("a", "b", "c"), set("A", "B", "C"), membership.ErrIsLeader},
		{"the last voter", "a", members("a", "b?"), set("A", "B"), membership.ErrLastVoter},
		{"an unknown name", "x", members("a", "b", "c"), set("A", "B", "C"), membership.ErrNotMember},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := membership.State{Self: "A", Settled: true, Latest: tc.latest, Following: tc.following}

			got, err := s.Removal(tc.remove)
			if !errors.Is(err, tc.want) {
				t.Fatalf("Removal(%q) error = %v, want %v", tc.remove, err, tc.want)
			}
			if err != nil {
				return
			}
			if got.Server.Name != tc.remove {
				t.Errorf("Removal(%q) = %q, which removes the wrong member", tc.remove, got)
			}

			s.Settled = false
			if _, err := s.Removal(tc.remove); !errors.Is(err, membership.ErrNotSettled) {
				t.Errorf("Removal(%q) during another change: error = %v, want ErrNotSettled", tc.remove, err)
			}
		})
	}
}

func TestEmptyNodeDecidesToBootstrapJoinOrWait(t *testing.T) {
	t.Parallel()
	names := []string{"a", "b", "c"}
	directory := func(name, cluster string, names ...string) membership.Directory {
		self := membership.Self{ID: name, Name: name, Cluster: cluster}
		return membership.Directory{Self: self, Empty: cluster == "", InitialMembers: names}
	}
	empty := func(name string) membership.Directory { return directory(name, "", names...) }
	type dirs = []membership.Directory

	for _, tc := range []struct {
		name      string
		self      string
		responses []membership.Directory
		want      membership.Step
		reason    string
	}{
		{"no other node responds", "a", nil, membership.Wait, "waiting for b and c"},
		{"one node is missing", "a", dirs{empty("b")}, membership.Wait, "waiting for c"},
		{"all nodes respond", "a", dirs{empty("b"), empty("c")}, membership.Bootstrap, ""},
		{"only the first node bootstraps", "b", dirs{empty("a"), empty("c")}, membership.Wait, "waiting for a"},
		{"one node has data", "a", dirs{directory("b", "old", "b")}, membership.Join, ""},
		{
			"two nodes belong to different clusters", "a", dirs{directory("b", "old", "b"), directory("c", "other", "c")},
			membership.Wait, "b belongs to cluster old but c belongs to cluster other",
		},
		{"extra node cannot replace an initial member", "a", dirs{empty("b"), empty("d")}, membership.Wait, "waiting for c"},
		{"extra node never bootstraps", "d", dirs{empty("a"), empty("b"), empty("c")}, membership.Wait, "waiting for a"},
		{"only an extra node has data", "a", dirs{empty("b"), empty("c"), directory("d", "old", names...)}, membership.Join, ""},
		{
			"unrelated cluster is ignored", "a", dirs{empty("b"), empty("c"), directory("d", "other", "d", "e")},
			membership.Bootstrap, "",
		},
		{
			"initial members differ", "a", dirs{directory("b", "", "b", "a", "d"), empty("c")},
			membership.Wait, "use the same list on every node",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			responses := map[string]membership.Directory{}
			for _, a := range tc.responses {
				responses[a.Self.Name] = a
			}

			step, reason := membership.FirstStep(empty(tc.self), responses, membership.Create)

			if step != tc.want {
				t.Errorf("empty node's startup action = %d, want %d", step, tc.want)
			}
			if !strings.Contains(reason, tc.reason) {
				t.Errorf("reason for the startup action = %q, want it to contain %q", reason, tc.reason)
			}
		})
	}

	if step, reason := membership.FirstStep(directory("a", "", "a"), nil, membership.Create); step != membership.Bootstrap {
		t.Errorf("single-node cluster: startup action = %d (reason: %q), want Bootstrap", step, reason)
	}
}

func TestHandshakeRejectsWrongClusterOrRecipient(t *testing.T) {
	t.Parallel()
	self := membership.Self{Cluster: "c", ID: "m1", Name: "a"}
	from := membership.Self{Cluster: "c", ID: "m2", Name: "b"}
	outsider := membership.Self{Cluster: "d", ID: "m2"}

	for _, tc := range []struct {
		name  string
		self  membership.Self
		hello membership.Hello
		adopt string
		want  error
	}{
		{"from another member", self, membership.Hello{From: from, To: "m1"}, "", nil},
		{"to the previous member at this address", self, membership.Hello{From: from, To: "m0"}, "", membership.ErrOtherMember},
		{"from another cluster", self, membership.Hello{From: outsider, To: "m1"}, "", membership.ErrOtherCluster},
		{"from another cluster to another member", self, membership.Hello{From: outsider, To: "m0"}, "", membership.ErrOtherCluster},
		{"to an empty directory", membership.Self{ID: "m1"}, membership.Hello{From: from, To: "m1"}, "c", nil},
		{"from an empty directory", self, membership.Hello{From: membership.Self{ID: "m2"}, To: "m1"}, "", membership.ErrOtherCluster},
	} {
		t.Run(tc.name, func(t *testing.T) {
			adopt, err := membership.CheckHello(tc.self, tc.hello)
			if !errors.Is(err, tc.want) {
				t.Errorf("CheckHello() error = %v, want %v", err, tc.want)
			}
			if adopt != tc.adopt {
				t.Errorf("cluster ID adopted from the handshake = %q, want %q", adopt, tc.adopt)
			}
		})
	}
}

func TestMemberAddressCanBeEncodedAndParsed(t *testing.T) {
	t.Parallel()
	for _, s := range []membership.Server{
		{ID: "m1", Attributes: membership.Attributes{Name: "a", Raft: "a:1", HTTP: "a:2", Health: "a:3"}},
		{ID: "m1", Attributes: membership.Attributes{Name: "a", Raft: "[::1]:1"}},
	} {
		if got, err := membership.ParseAddress(s.ID, s.Address()); err != nil {
			t.Errorf("ParseAddress(%q): %v", s.Address(), err)
		} else if diff := cmp.Diff(s.Attributes, got); diff != "" {
			t.Errorf("ParseAddress(%q) mismatch (-want +got):\n%s", s.Address(), diff)
		}

		if got, err := membership.ParseServer(s.Address()); err != nil {
			t.Errorf("ParseServer(%q): %v", s.Address(), err)
		} else if diff := cmp.Diff(s, got); diff != "" {
			t.Errorf("ParseServer(%q) mismatch (-want +got):\n%s", s.Address(), diff)
		}
	}

	for _, bad := range []string{"", "host:1", "m2 a a:1 - -", "m1 a a:1", "m1 a a:1 b c d"} {
		if attrs, err := membership.ParseAddress("m1", bad); err == nil {
			t.Errorf("ParseAddress(%q) = %+v, want an error", bad, attrs)
		}
	}
}
