package membership_test

import (
	"flag"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
)

// explore runs the model with many seeds. For each kind of violation, it returns the number of
// occurrences and the shortest trace.
func explore(rules rules, runs, steps int) (counts map[string]int, traces map[string]string) {
	counts, traces = map[string]int{}, map[string]string{}
	for seed := range uint64(runs) {
		if simulate(rules, seed, steps, false).violation == "" {
			continue
		}

		w := simulate(rules, seed, steps, true) // replay with tracing enabled
		kind, _, _ := strings.Cut(w.violation, ":")
		counts[kind]++
		if trace := strings.Join(w.trace, "\n  "); traces[kind] == "" || len(trace) < len(traces[kind]) {
			traces[kind] = trace
		}
	}
	return counts, traces
}

// simulate runs the model for a number of random steps, then heals all faults and checks that the
// cluster recovers.
func simulate(rules rules, seed uint64, steps int, tracing bool) *world {
	w := newWorld(rules, seed, tracing)
	for i := 0; i < steps && w.violation == "" && w.deadLeader == nil; i++ {
		w.step()
	}
	if w.violation == "" {
		if err := w.heal(); err != nil {
			w.fail("%v", err)
		}
	}
	return w
}

var runs = flag.Int("runs", 10_000, "number of random event sequences to simulate")

// No sequence of faults and membership changes may lose a write. "make fuzz" runs ten times as many
// sequences.
func TestRandomFaultsAndMembershipChangesLoseNoWrites(t *testing.T) {
	t.Parallel()
	counts, traces := explore(allRules(), *runs, 600)
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		t.Errorf("%d of %d runs failed: %s; shortest trace:\n  %s", counts[kind], *runs, kind, traces[kind])
	}
}

// Disabling any one group of rules must cause the model to find a violation.
func TestDisablingAnyMembershipRuleBreaksAnInvariant(t *testing.T) {
	t.Parallel()
	for name, disable := range map[string]func(*rules){
		"members are identified by name": func(r *rules) {
			r.byName, r.olderCopies = true, true // a wiped directory is mistaken for the original
		},
		"a member can answer for another": func(r *rules) {
			r.checkHello = func(self membership.Self, h membership.Hello) (string, error) {
				h.To = self.ID
				return membership.CheckHello(self, h)
			}
		},
		"a majority can bootstrap a cluster": func(r *rules) {
			r.firstStep = func(self membership.Directory, responses map[string]membership.Directory) (membership.Step, string) {
				names := []string{self.Self.Name}
				for name, a := range responses {
					if !a.Empty {
						return membership.Join, ""
					}
					names = append(names, name)
				}
				if len(names) <= len(self.InitialMembers)/2 {
					return membership.Wait, ""
				}
				return membership.Bootstrap, ""
			}
		},
		"a change starts before the previous one is committed": func(r *rules) { r.overlappingChanges = true },
		"a member receives the entry that removes it": func(r *rules) {
			r.withhold = func(_ string, _, _ uint64, entries []membership.Configuration) int {
				return len(entries)
			}
		},
		"voters judge candidates by their own member list": func(r *rules) { r.voteByOwnConfig = true },
		"older copies are accepted":                        func(r *rules) { r.olderCopies = true },
		"copies at other addresses are accepted":           func(r *rules) { r.copiesElsewhere = true },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rules := allRules()
			disable(&rules)

			for seed := range uint64(10_000) {
				if w := simulate(rules, seed, 600, false); w.violation != "" {
					t.Logf("run %d: %s", seed, w.violation)
					return
				}
			}
			t.Error("no simulated run broke an invariant with this membership rule disabled, want at least one")
		})
	}
}
