package routing

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
)

// testAddr builds an Address from a string of the form "host" or "id@host".
func at(s string) Address {
	id, name, named := strings.Cut(s, "@")
	if !named {
		name = s
	}
	return Address{ID: id, HTTP: name, Health: name + "h"}
}

// newReport builds a report from the node at addr. role is "leader", "follower", or "lost" for a
// node that has no leader.
func reported(where, id, role string, term uint64, members ...string) nodeReport {
	r := healthcheck.Report{ID: id, Primary: role == "leader", Following: role == "follower", Term: term}
	for _, m := range members {
		be := at(m)
		r.Members = append(r.Members, healthcheck.Member{ID: be.ID, HTTP: be.HTTP, Health: be.Health})
	}
	return nodeReport{at(where), r}
}

func TestWantedBackends(t *testing.T) {
	t.Parallel()
	type step struct {
		seen []nodeReport
		want string
	}

	for name, c := range map[string]struct {
		given string
		steps []step
	}{
		"no reports":                {"a", []step{{nil, "a"}}},
		"a report without a leader": {"a", []step{{[]nodeReport{reported("a", "a", "lost", 1, "a", "b")}, "a b"}}},
		"only the leader can remove members": {"a", []step{
			{[]nodeReport{reported("a", "a", "follower", 2, "a", "x")}, "a x"},
			{[]nodeReport{reported("a", "a", "follower", 2, "a", "x"), reported("x", "x", "leader", 2, "a", "x", "b")}, "a x b"},
			{[]nodeReport{reported("a", "a", "leader", 3, "a", "b"), reported("x", "x", "leader", 2, "a", "x", "b")}, "a b"},
		}},
		"without a leader, no backend is removed": {"a", []step{
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "b", "c")}, "a b c"},
			{[]nodeReport{reported("b", "b", "lost", 3, "b", "old")}, "a b c"},
			{[]nodeReport{reported("b", "b", "follower", 3, "b", "d")}, "a b c d"},
		}},
		"a configured member is removed and added back": {"a b", []step{
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "b", "c")}, "a b c"},
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "c"), reported("b", "b", "lost", 2, "a", "b", "c")}, "a c"},
			{nil, "a c"},
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "c")}, "a c"},
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "b", "c")}, "a b c"},
		}},
		"a configured non-member is kept": {"a b", []step{
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "c"), reported("b", "b", "lost", 2)}, "a b c"},
		}},
		"a member changes its address": {"a n2@b", []step{
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "n2@b")}, "a b"},
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "n2@new")}, "a new"},
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "n2@b")}, "a b"},
		}},
		"a member moved before the balancer started": {"a n2@b", []step{
			{[]nodeReport{reported("a", "a", "leader", 2, "a", "n2@new")}, "a b new"},
		}},
		"a configured address overrides the advertised one": {"mine@outside", []step{
			{[]nodeReport{reported("mine@outside", "n1", "leader", 2, "n1@inside", "b")}, "outside b"},
			{[]nodeReport{reported("b", "b", "leader", 3, "n1@inside", "b")}, "outside b"},
			{[]nodeReport{reported("b", "b", "leader", 3, "b")}, "b"},
		}},
		"incomplete members are ignored": {"a", []step{{[]nodeReport{{at("a"), healthcheck.Report{Primary: true, Members: []healthcheck.Member{
			{ID: "a", HTTP: "a"}, {ID: "b", HTTP: "b"}, {ID: "c", Health: "c"}}}}}, "a"}}},
	} {
		t.Run(name, func(t *testing.T) {
			var given []Address
			for _, g := range strings.Fields(c.given) {
				given = append(given, at(g))
			}

			current, aliases := slices.Clone(given), make(map[string]memberAlias)
			for i, s := range c.steps {
				current = wantedBackends(given, current, s.seen, aliases)
				got := make([]string, len(current))
				for j, be := range current {
					got[j] = be.HTTP
				}
				if strings.Join(got, " ") != s.want {
					t.Errorf("backends after step %d = %v, want [%s]", i+1, got, s.want)
				}
			}
		})
	}
}

func TestBackendsAreLimited(t *testing.T) {
	t.Parallel()
	members := []string{"a"}
	for i := range 2 * MaxBackends {
		members = append(members, fmt.Sprint("m", i))
	}
	given := []Address{at("a")}
	seen := []nodeReport{reported("a", "a", "leader", 1, members...)}

	all := wantedBackends(given, given, seen, make(map[string]memberAlias))
	if len(all) != MaxBackends {
		t.Errorf("desiredBackends returned %d backends, want %d", len(all), MaxBackends)
	}
}
