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
	allowedTime   = 0.07
	allowedMemory = 0.25
)

// A comparison shows how one metric differs between the builds.
type line struct {
	what     string
	at       string  // where the requests were sent
	figure   string  // name and unit
	old, new float64 // medians across all turns
	ratio    float64 // new / old, averaged over both copies of the old build
	again    float64 // ratio between the two copies of the old build
	higher   bool
	allowed  float64 // acceptable regression, as a fraction
}

// regressed reports whether the new build is worse by more than the tolerance.
func (l line) isWorse() bool {
	if l.higher {
		return 1-l.ratio > l.allowed
	}
	return l.ratio-1 > l.allowed
}

// comparisons returns a comparison for every metric that was measured. The largest difference
// between the two old builds sets the noise floor for all metrics of the same kind, because with so
// many metrics a difference that size is likely to occur by chance.
func (f *figures) lines() (out []line) {
	medians := map[benchmark.Key]benchmark.Sample{}
	for _, r := range f.book.Rows() {
		medians[r.Key] = r.Sample
	}

	// Track the noise for time and memory separately, keyed by their default tolerances.
	noise := map[float64]float64{allowedTime: allowedTime, allowedMemory: allowedMemory}
	add := func(what, at, of, name string, figure benchmark.Figure, allowed float64, value func(benchmark.Sample) float64) {
		old, again, next := key(oldBuild, what, of), key(oldAgain, what, of), key(newBuild, what, of)
		v := f.book.Judge([]benchmark.Promise{
			{Of: next, To: old, Figure: figure}, {Of: next, To: again, Figure: figure}, {Of: again, To: old, Figure: figure},
		})
		if len(v) == 3 {
			l := line{what: what, at: at, figure: name, old: value(medians[old]), new: value(medians[next]), again: v[2].Median}
			l.ratio, l.higher = math.Sqrt(v[0].Median*v[1].Median), figure == benchmark.PerSecond
			l.allowed = allowed
			noise[allowed] = max(noise[allowed], math.Abs(l.again-1))
			out = append(out, l)
		}
	}

	perSecond := func(s benchmark.Sample) float64 { return s.PerSecond }
	micros := func(s benchmark.Sample) float64 { return s.CPUMicros }
	for _, at := range []string{atBalancer, atNodes} {
		for _, w := range workloads() {
			add(w.name, at, at, "requests/s", benchmark.PerSecond, allowedTime, perSecond)
			add(w.name, at, at, "CPU time of "+at+", µs", benchmark.CPUMicros, allowedTime, micros)
			if at == atBalancer {
				add(w.name, at, behindBalancer, "CPU time of the nodes, µs", benchmark.CPUMicros, allowedTime, micros)
			}
		}
	}
	for _, at := range []string{atBalancer, atNodes} {
		add(idle, at, at, "memory, MiB", benchmark.RSS, allowedMemory, func(s benchmark.Sample) float64 { return s.RSS })
	}

	for i, l := range out {
		out[i].allowed = noise[l.allowed]
	}
	return out
}

// report formats the comparisons as a Markdown table and counts the regressions.
func report(lines []line) (table string, worse int) {
	var cells [][]string
	for _, l := range lines {
		verdict := "as before"
		if l.isWorse() {
			verdict = "**worse**"
			worse++
		}

		digits := 1
		if l.higher {
			digits = 0
		}
		number := func(v float64) string { return strconv.FormatFloat(v, 'f', digits, 64) }
		cells = append(cells, []string{
			l.what, l.at, l.figure, number(l.old), number(l.new), fmt.Sprintf("%.2f", l.ratio), fmt.Sprintf("%.2f", l.again),
			fmt.Sprintf("%.0f %%", 100*l.allowed), verdict,
		})
	}

	header := []string{"requests", "to", "figure", "old", "new", "new / old", "old again / old", "allowed", ""}
	return stats.Table(header, cells), worse
}
