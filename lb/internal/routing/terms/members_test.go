package terms

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// testAddr builds an Address from a string of the form "host" or "id@host".
func testAddr(s string) arbiter.Address {
	id, name, named := strings.Cut(s, "@")
	if !named {
		name = s
	}
	return arbiter.Address{ConfiguredName: id, HTTP: name, Health: name + "h"}
}

// newReport builds a report from the node at addr. role is "leader", "follower", or "lost" for a
// node that has no leader.
func newReport(addr, id, role string, term uint64, members ...string) nodeReport {
	r := healthcheck.Report{ID: id, Primary: role == "leader", Following: role == "follower", Term: term}
	for _, m := range members {
		be := testAddr(m)
		r.Members = append(r.Members, healthcheck.Member{ID: be.ConfiguredName, HTTP: be.HTTP, Health: be.Health})
	}
	return nodeReport{testAddr(addr), r}
}

func TestBackendListFollowsClusterMembership(t *testing.T) {
	t.Parallel()
	type step struct {
		reports []nodeReport
		want    string
	}

	for name, c := range map[string]struct {
		configured string
		steps      []step
	}{
		"no reports":                {"a", []step{{nil, "a"}}},
		"a report without a leader": {"a", []step{{[]nodeReport{newReport("a", "a", "lost", 1, "a", "b")}, "a b"}}},
		"only the leader can remove members": {"a", []step{
			{[]nodeReport{newReport("a", "a", "follower", 2, "a", "x")}, "a x"},
			{[]nodeReport{newReport("a", "a", "follower", 2, "a", "x"), newReport("x", "x", "leader", 2, "a", "x", "b")}, "a x b"},
			{[]nodeReport{newReport("a", "a", "leader", 3, "a", "b"), newReport("x", "x", "leader", 2, "a", "x", "b")}, "a b"},
		}},
		"without a leader, no backend is removed": {"a", []step{
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "b", "c")}, "a b c"},
			{[]nodeReport{newReport("b", "b", "lost", 3, "b", "old")}, "a b c"},
			{[]nodeReport{newReport("b", "b", "follower", 3, "b", "d")}, "a b c d"},
		}},
		"a configured member is removed and added back": {"a b", []step{
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "b", "c")}, "a b c"},
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "c"), newReport("b", "b", "lost", 2, "a", "b", "c")}, "a c"},
			{nil, "a c"},
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "c")}, "a c"},
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "b", "c")}, "a b c"},
		}},
		"a configured non-member is kept": {"a b", []step{
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "c"), newReport("b", "b", "lost", 2)}, "a b c"},
		}},
		"a member changes its address": {"a n2@b", []step{
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "n2@b")}, "a b"},
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "n2@new")}, "a new"},
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "n2@b")}, "a b"},
		}},
		"a member moved before the balancer started": {"a n2@b", []step{
			{[]nodeReport{newReport("a", "a", "leader", 2, "a", "n2@new")}, "a b new"},
		}},
		"a configured address overrides the advertised one": {"mine@outside", []step{
			{[]nodeReport{newReport("mine@outside", "n1", "leader", 2, "n1@inside", "b")}, "outside b"},
			{[]nodeReport{newReport("b", "b", "leader", 3, "n1@inside", "b")}, "outside b"},
			{[]nodeReport{newReport("b", "b", "leader", 3, "b")}, "b"},
		}},
		"incomplete members are ignored": {"a", []step{
			{[]nodeReport{{testAddr("a"), healthcheck.Report{Primary: true, Members: []healthcheck.Member{
				{ID: "a", HTTP: "a"}, {ID: "b", HTTP: "b"}, {ID: "c", Health: "c"},
			}}}}, "a"},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var configured []arbiter.Address
			for addr := range strings.FieldsSeq(c.configured) {
				configured = append(configured, testAddr(addr))
			}

			current, aliases := slices.Clone(configured), make(map[string]memberAlias)
			for i, s := range c.steps {
				current = desiredBackends(configured, current, s.reports, aliases)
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

func TestDiscoveryStopsAtMaxBackends(t *testing.T) {
	t.Parallel()
	members := []string{"a"}
	for i := range 2 * arbiter.MaxBackends {
		members = append(members, fmt.Sprint("m", i))
	}
	configured := []arbiter.Address{testAddr("a")}
	reports := []nodeReport{newReport("a", "a", "leader", 1, members...)}

	all := desiredBackends(configured, configured, reports, make(map[string]memberAlias))
	if len(all) != arbiter.MaxBackends {
		t.Errorf("desiredBackends returned %d backends, want %d", len(all), arbiter.MaxBackends)
	}
}
