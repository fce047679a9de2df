package membership_test

import (
	"flag"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
)

// attack runs the model with many seeds. It returns how often each kind of fault occurred, and the
// shortest trace of each.
func attack(rules rules, runs, steps int) (wrong map[string]int, traces map[string]string) {
	wrong, traces = map[string]int{}, map[string]string{}
	for seed := range uint64(runs) {
		if play(rules, seed, steps, false).wrong == "" {
			continue
		}
		w := play(rules, seed, steps, true) // the same run again, to get its trace
		kind, _, _ := strings.Cut(w.wrong, ":")
		wrong[kind]++
		if trace := strings.Join(w.trace, "\n  "); traces[kind] == "" || len(trace) < len(traces[kind]) {
			traces[kind] = trace
		}
	}
	return wrong, traces
}

// play runs the model with one seed: random steps, and then the end of all faults.
func play(rules rules, seed uint64, steps int, tracing bool) *world {
	w := newWorld(rules, seed, tracing)
	for i := 0; i < steps && w.wrong == "" && w.dead == nil; i++ {
		w.step()
	}
	if w.wrong == "" {
		if err := w.heal(); err != nil {
			w.fail("%v", err)
		}
	}
	return w
}

var runs = flag.Int("runs", 10_000, "number of orders of events that the model tries")

// No order of faults and changes of members loses a write. "make fuzz" tries ten times as many orders.
func TestNoOrderOfEventsLosesAnything(t *testing.T) {
	t.Parallel()
	wrong, traces := attack(allRules(), *runs, 600)
	for _, kind := range slices.Sorted(maps.Keys(wrong)) {
		t.Errorf("%d of %d runs, want none: %s; shortest trace:\n  %s", wrong[kind], *runs, kind, traces[kind])
	}
}

// Without any one group of rules, the model finds the fault that this group prevents.
func TestEveryRuleIsNeeded(t *testing.T) {
	t.Parallel()
	for name, without := range map[string]func(*rules){
		"members are known by their names": func(r *rules) {
			r.byName, r.olderCopies = true, true // an emptied directory counts as the old one
		},
		"a member answers for another one": func(r *rules) {
			r.receive = func(self membership.Self, h membership.Hello) (string, error) {
				h.To = self.ID
				return membership.Receive(self, h)
			}
		},
		"a majority of the names can bootstrap a cluster": func(r *rules) {
			r.firstStep = func(self membership.Directory, answers map[string]membership.Directory) (membership.Step, string) {
				names := []string{self.Self.Name}
				for name, a := range answers {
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
		"a change starts before the previous one is committed": func(r *rules) { r.overlapping = true },
		"a member receives the entry that removes it": func(r *rules) {
			r.withhold = func(_ string, _, _ uint64, entries []membership.Configuration) int {
				return len(entries)
			}
		},
		"voters judge candidates by their own member list": func(r *rules) { r.ownMembers = true },
		"older copies take part":                           func(r *rules) { r.olderCopies = true },
		"copies at other addresses take part":              func(r *rules) { r.copiesElsewhere = true },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rules := allRules()
			without(&rules)
			for seed := range uint64(10_000) {
				if w := play(rules, seed, 600, false); w.wrong != "" {
					t.Logf("run %d: %s", seed, w.wrong)
					return
				}
			}
			t.Error("the model finds no fault without this rule")
		})
	}
}
