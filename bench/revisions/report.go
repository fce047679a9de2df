package main

import (
	"fmt"
	"math"
	"strconv"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/stats"
)

// A metric may regress by this fraction or by the difference between the two old builds, whichever
// is larger. Memory gets more slack because it depends on GC timing.
const (
	timeTolerance   = 0.07
	memoryTolerance = 0.25
)

// A comparison shows how one metric differs between the builds.
type comparison struct {
	workload       string
	endpoint       string  // where the requests were sent
	metric         string  // name and unit
	old, new       float64 // medians across all turns
	ratio          float64 // new / old, averaged over both copies of the old build
	noise          float64 // ratio between the two copies of the old build
	higherIsBetter bool
	tolerance      float64 // acceptable regression, as a fraction
}

// regressed reports whether the new build is worse by more than the tolerance.
func (c comparison) regressed() bool {
	if c.higherIsBetter {
		return 1-c.ratio > c.tolerance
	}
	return c.ratio-1 > c.tolerance
}

// comparisons returns a comparison for every metric that was measured. The largest difference
// between the two old builds sets the noise floor for all metrics of the same kind, because with so
// many metrics a difference that size is likely to occur by chance.
func (res *results) comparisons() (out []comparison) {
	// Track the noise for time and memory separately, keyed by their default tolerances.
	noise := map[float64]float64{timeTolerance: timeTolerance, memoryTolerance: memoryTolerance}
	add := func(workload, endpoint, measured, name string, metric benchmark.Metric, tolerance float64) {
		oldKey := key(oldBuild, workload, measured)
		copyKey := key(oldCopy, workload, measured)
		newKey := key(newBuild, workload, measured)

		targets := []benchmark.Target{
			{Name: "new / old", Subject: newKey, Baseline: oldKey, Metric: metric},
			{Name: "new / copy", Subject: newKey, Baseline: copyKey, Metric: metric},
			{Name: "copy / old", Subject: copyKey, Baseline: oldKey, Metric: metric},
		}
		var turns []*benchmark.Round
		for _, all := range res.samples {
			turn := new(benchmark.Round)
			for _, k := range []benchmark.Key{oldKey, copyKey, newKey} {
				turn.Record(k, all.Find(k))
			}
			turn.Evaluate(targets)
			turns = append(turns, turn)
		}

		r := benchmark.Summarize(turns...)
		if ratio := math.Sqrt(r.Target(targets[0]).Median * r.Target(targets[1]).Median); ratio > 0 {
			c := comparison{
				workload: workload, endpoint: endpoint, metric: name, ratio: ratio, higherIsBetter: metric == benchmark.PerSecond,
				old: r.Figure(oldKey, metric).Median, new: r.Figure(newKey, metric).Median, noise: r.Target(targets[2]).Median,
			}
			c.tolerance = tolerance
			noise[tolerance] = max(noise[tolerance], math.Abs(c.noise-1))
			out = append(out, c)
		}
	}

	for _, endpoint := range []string{atBalancer, atNodes} {
		for _, w := range workloads() {
			add(w.name, endpoint, endpoint, "requests/s", benchmark.PerSecond, timeTolerance)
			add(w.name, endpoint, endpoint, "CPU time of "+endpoint+", µs", benchmark.CPUMicros, timeTolerance)
			if endpoint == atBalancer {
				add(w.name, endpoint, behindBalancer, "CPU time of the nodes, µs", benchmark.CPUMicros, timeTolerance)
			}
		}
	}
	for _, endpoint := range []string{atBalancer, atNodes} {
		add(idleWorkload, endpoint, endpoint, "memory, MiB", benchmark.RSS, memoryTolerance)
	}

	for i, c := range out {
		out[i].tolerance = noise[c.tolerance]
	}
	return out
}

// report formats the comparisons as a Markdown table and counts the regressions.
func report(comparisons []comparison) (table string, regressions int) {
	var cells [][]string
	for _, c := range comparisons {
		verdict := "as before"
		if c.regressed() {
			verdict = "**worse**"
			regressions++
		}

		digits := 1
		if c.higherIsBetter {
			digits = 0
		}
		format := func(v float64) string { return strconv.FormatFloat(v, 'f', digits, 64) }
		cells = append(cells, []string{
			c.workload, c.endpoint, c.metric, format(c.old), format(c.new), fmt.Sprintf("%.2f", c.ratio), fmt.Sprintf("%.2f", c.noise),
			fmt.Sprintf("%.0f %%", 100*c.tolerance), verdict,
		})
	}

	header := []string{"requests", "to", "figure", "old", "new", "new / old", "old again / old", "allowed", ""}
	return stats.Table(header, cells), regressions
}
