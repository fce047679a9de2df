package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos"
	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/dengine/dengine/test/chaos/workload"
	"github.com/dengine/dengine/test/cmdline"
)

// levels returns the read consistency selected by --level, or both defaults if the flag is not set.
func levels(o options) []workload.Consistency {
	if o.level != "" {
		return []workload.Consistency{{Level: o.level, MaxStaleness: o.staleness}}
	}
	return []workload.Consistency{
		{Level: "linearizable"},
		{Level: "eventual", MaxStaleness: 500 * time.Millisecond},
	}
}

// settings returns every combination of read consistency and cluster size that o allows.
func settings(o options) ([]chaos.Setup, error) {
	sizes := []int{3, 5}
	if o.nodes != 0 {
		sizes = []int{o.nodes}
	}

	var out []chaos.Setup
	for _, p := range levels(o) {
		if err := p.Validate(); err != nil {
			return nil, err
		}
		for _, nodes := range sizes {
			out = append(out, chaos.Setup{
				Reads: p, Nodes: nodes, Duration: time.Duration(o.seconds) * time.Second,
				Load: workload.DefaultProfile(), EvidenceDir: o.evidenceDir,
			})
		}
	}
	return out, nil
}

// pairsPerBatch is the number of fault pairs to run after each pass through the single faults.
const pairsPerBatch = 21

// membershipFaults is the --faults value that selects all faults affecting cluster membership.
const membershipFaults = "members"

// faultSchedule returns the list of faults that the rounds cycle through. Unless --faults lists
// them explicitly, it alternates between all the single faults and a batch of random pairs. With
// membershipFaults, every entry includes at least one membership fault.
//
// defaultRounds is the number of rounds needed to run each selected fault once.
func faultSchedule(o options, rng *rand.Rand) (out [][]nemesis.Fault, defaultRounds int, err error) {
	all := nemesis.Faults()
	wanted := func(...nemesis.Fault) bool { return true }
	switch o.faults {
	case "":
	case membershipFaults:
		wanted = func(faults ...nemesis.Fault) bool {
			return slices.ContainsFunc(faults, func(f nemesis.Fault) bool { return f.ChangesMembers })
		}
	default:
		out, err = parseFaults(o.faults, all)
		return out, len(out), err
	}

	var singles [][]nemesis.Fault
	for _, f := range all {
		if wanted(f) {
			singles = append(singles, []nemesis.Fault{f})
		}
	}

	pairs := slices.DeleteFunc(allPairs(all), func(pair []nemesis.Fault) bool { return !wanted(pair...) })
	rng.Shuffle(len(pairs), func(i, j int) { pairs[i], pairs[j] = pairs[j], pairs[i] })
	for len(pairs) > 0 {
		n := min(pairsPerBatch, len(pairs))
		out = append(append(out, singles...), pairs[:n]...)
		pairs = pairs[n:]
	}
	return out, len(singles), nil
}

// parseFaults parses a list such as "kill,kill+slow".
func parseFaults(list string, all []nemesis.Fault) ([][]nemesis.Fault, error) {
	var out [][]nemesis.Fault
	for entry := range strings.SplitSeq(list, ",") {
		words := strings.Split(entry, "+")
		chosen, err := cmdline.Choose(strings.Join(words, ","), all, func(f nemesis.Fault) string { return f.Name })
		if err != nil {
			return nil, fmt.Errorf("--faults: %w", err)
		}
		if entry == "" || len(chosen) != len(words) || len(chosen) > 2 {
			return nil, fmt.Errorf("--faults: %q: want a fault, or two different ones joined by a plus", entry)
		}
		out = append(out, chosen)
	}
	return out, nil
}

// allPairs returns every pair of distinct faults. Within a pair, the faults keep their original
// order, which is also how they are printed.
func allPairs(all []nemesis.Fault) [][]nemesis.Fault {
	var out [][]nemesis.Fault
	for i, a := range all {
		for _, b := range all[i+1:] {
			out = append(out, []nemesis.Fault{a, b})
		}
	}
	return out
}

// plan returns the rounds to run, each with its own seed. The first seed also determines the fault
// pairs and each round's settings. Every combination of settings is used once before any is reused.
func plan(o options) ([]chaos.Setup, error) {
	rng := rand.New(rand.NewPCG(o.seed, 0))
	chosen, defaultRounds, err := faultSchedule(o, rng)
	if err != nil {
		return nil, err
	}
	all, err := settings(o)
	if err != nil {
		return nil, err
	}
	if o.rounds == 0 {
		o.rounds = defaultRounds
	}

	var deck []int
	out := make([]chaos.Setup, o.rounds)
	for i := range out {
		if len(deck) == 0 {
			deck = rng.Perm(len(all))
		}
		out[i] = all[deck[0]]
		deck = deck[1:]
		out[i].Faults, out[i].Seed = chosen[i%len(chosen)], o.seed+uint64(i)
	}
	return out, nil
}
