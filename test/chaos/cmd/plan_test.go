package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/chaos"
	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/google/go-cmp/cmp"
)

func TestFlagsDetermineWhichRoundsRun(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, args string
		want       []string
	}{
		{
			"single fault",
			"--level lease --nodes 3 --faults pause --seed 7",
			[]string{"lease/3/pause/7"},
		},
		{
			"pair of faults",
			"--level eventual --staleness 1s --nodes 5 --faults kill+slow --seed 1",
			[]string{"eventual, 1s/5/kill+slow/1"},
		},
		{
			"more rounds than faults",
			"--level linearizable --nodes 3 --faults pause,kill,slow+kill --rounds 4 --seed 4",
			[]string{
				"linearizable/3/pause/4", "linearizable/3/kill/5",
				"linearizable/3/kill+slow/6", "linearizable/3/pause/7",
			},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var got []string
			for _, s := range mustPlan(t, tt.args) {
				got = append(got, fmt.Sprintf("%s/%d/%s/%d", s.Reads, s.Nodes, nemesis.Names(s.Faults), s.Seed))
			}

			if diff := cmp.Diff(tt.want, got); diff != "" {
				t.Errorf("planned rounds mismatch (-want +got):\n%s", diff)
			}
		})
	}
}

// mustPlan returns the plan for args, failing the test if they are invalid.
func mustPlan(t *testing.T, args string) []chaos.Setup {
	t.Helper()
	o, err := parseOptions(strings.Fields(args), io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	setups, err := plan(o)
	if err != nil {
		t.Fatal(err)
	}
	return setups
}

// A plan of a few hundred rounds must cover every single fault, many pairs and all settings. A
// different seed must pick different pairs.
func TestLongChaosRunCoversAllFaultsAndSettings(t *testing.T) {
	t.Parallel()
	singles, pairs, settings := map[string]int{}, map[string]int{}, map[string]int{}
	for _, s := range mustPlan(t, fmt.Sprint("--seed 1 --rounds ", 4*(len(nemesis.Faults())+pairsPerBatch))) {
		if name := nemesis.Names(s.Faults); len(s.Faults) == 1 {
			singles[name]++
		} else {
			pairs[name]++
		}
		settings[fmt.Sprint(s.Reads, s.Nodes)]++
	}

	if got, want := len(singles), len(nemesis.Faults()); got != want {
		t.Errorf("the single-fault rounds cover %d different faults, want %d: %v", got, want, singles)
	}
	if len(pairs) < 20 {
		t.Errorf("plan has %d fault pairs, want at least 20: %v", len(pairs), pairs)
	}
	if len(settings) != 4 {
		t.Errorf("plan has %d combinations of settings, want 4: %v", len(settings), settings)
	}
	for what, counts := range map[string]map[string]int{"fault": singles, "setting": settings} {
		for name, n := range counts {
			if n < 4 {
				t.Errorf("%s %s is used in %d rounds, want at least 4", what, name, n)
			}
		}
	}

	rounds := fmt.Sprintf("--rounds %d --seed ", len(singles)+12) // all single faults, then 12 pairs
	first, other := mustPlan(t, rounds+"1"), mustPlan(t, rounds+"2")
	same := 0
	for i := range first {
		if nemesis.Names(first[i].Faults) == nemesis.Names(other[i].Faults) {
			same++
		}
	}
	if same > len(singles)+3 {
		t.Errorf("seeds 1 and 2 chose the same faults in %d of %d rounds, want at most %d", same, len(first), len(singles)+3)
	}
}

// With "--faults members", each membership fault runs on its own and every pair includes one.
// Twenty rounds are spread evenly over the cluster sizes.
func TestChaosRunCanChangeMembershipInEveryRound(t *testing.T) {
	t.Parallel()
	singles, sizes := map[string]int{}, map[int]int{}
	for _, s := range mustPlan(t, "--faults members --rounds 20 --level linearizable --seed 1") {
		if !slices.ContainsFunc(s.Faults, func(f nemesis.Fault) bool { return f.ChangesMembers }) {
			t.Errorf("round %s has no membership fault", nemesis.Names(s.Faults))
		}
		if len(s.Faults) == 1 {
			singles[s.Faults[0].Name]++
		}
		sizes[s.Nodes]++
	}

	if got, want := len(singles), len(mustPlan(t, "--faults members")); got != want {
		t.Errorf("the single-fault rounds cover %d different faults, want %d: %v", got, want, singles)
	}
	if len(singles) < 7 {
		t.Errorf("plan has %d membership faults, want at least 7: %v", len(singles), singles)
	}
	if diff := cmp.Diff(map[int]int{3: 10, 5: 10}, sizes); diff != "" {
		t.Errorf("rounds by cluster size mismatch (-want +got):\n%s", diff)
	}
}

// The command printed by a failed round must rerun exactly that round.
func TestPrintedCommandReproducesChaosRound(t *testing.T) {
	t.Parallel()
	setups := mustPlan(t, "--level eventual --staleness 250ms --faults two-way,one-way --rounds 4 --seconds 9 --seed 5")
	setups = append(setups, mustPlan(t, "--rounds 70 --seed 99")...)
	flags := strings.NewReplacer("make chaos ", "", "ROUNDS=", "--rounds=", "LEVEL=", "--level=", "FAULTS=", "--faults=",
		"SECONDS=", "--seconds=", "SEED=", "--seed=", "STALENESS=", "--staleness=", "NODES=", "--nodes=")

	for _, s := range setups {
		same := mustPlan(t, flags.Replace(s.Command()))
		if len(same) != 1 {
			t.Errorf("%s: planned %d rounds, want 1", s.Command(), len(same))
			continue
		}

		got := same[0]
		if got.Command() != s.Command() {
			t.Errorf("rerun command = %q, want %q", got.Command(), s.Command())
		}
		if got.Reads != s.Reads {
			t.Errorf("%s: read consistency = %v, want %v", s.Command(), got.Reads, s.Reads)
		}
		if got.Duration != s.Duration {
			t.Errorf("%s: duration = %v, want %v", s.Command(), got.Duration, s.Duration)
		}
	}
}

func TestChaosSummaryShowsOptionsUsed(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ name, args, want string }{
		{"mostly defaults", "--rounds 200 --seed 1 --jobs 2", "make chaos ROUNDS=200 SECONDS=60 SEED=1 JOBS=2"},
		{
			"explicit settings",
			"--seed 3 --faults kill,kill+slow --level eventual --staleness 1s --nodes 5 --seconds 5",
			"make chaos ROUNDS=0 SECONDS=5 SEED=3 FAULTS=kill,kill+slow LEVEL=eventual NODES=5 STALENESS=1s",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			o, err := parseOptions(strings.Fields(tt.args), io.Discard)
			if err != nil {
				t.Fatalf("parsing %q: %v", tt.args, err)
			}
			if got := o.command(); got != tt.want {
				t.Errorf("command line in the summary = %q, want %q", got, tt.want)
			}
		})
	}
}

func TestInvalidFlagsAreRejected(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"--faults nonsense":                `unknown name "nonsense": want one of kill`,
		"--faults kill+nonsense":           `unknown name "nonsense"`,
		"--faults kill+kill":               "two different ones",
		"--faults kill+slow+pause":         "or two different ones",
		"--nodes 4":                        "want 3 or 5",
		"--jobs 0":                         "--jobs 0",
		"--resume":                         "add --results",
		"--rounds -1":                      "--rounds -1",
		"--level strong":                   `level "strong"`,
		"--staleness 1s":                   "add --level eventual",
		"--level lease --staleness 1s":     "only eventual reads may be stale",
		"--level eventual --staleness -1s": "want at least 0",
		"extra":                            `"extra"`,
	} {
		var stderr strings.Builder
		if code := run(strings.Fields(args), io.Discard, &stderr); code != 2 {
			t.Errorf("%s: exit code = %d, want 2", args, code)
		}
		if !strings.Contains(stderr.String(), want) {
			t.Errorf("%s: stderr = %q, want it to contain %q", args, stderr.String(), want)
		}
	}
}
