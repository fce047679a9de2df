package main

import (
	"fmt"
	"math"
	"strconv"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/stats"
)

// A figure may be worse than before by this share, or by as much as the two old builds differ if
// that is more. Memory depends on when the garbage collector runs.
const (
	allowedTime   = 0.07
	allowedMemory = 0.25
)

// line compares one figure of the builds.
type line struct {
	what     string  // the requests, or the idle connections
	at       string  // where they are sent
	figure   string  // with its unit
	old, new float64 // medians of all turns
	ratio    float64 // new / old, from the ratios to both old builds in each turn
	again    float64 // old again / old
	higher   bool    // a higher value is better
	allowed  float64 // by which share the new build may be worse
}

// isWorse reports whether the new build is worse than before.
func (l line) isWorse() bool {
	if l.higher {
		return 1-l.ratio > l.allowed
	}
	return l.ratio-1 > l.allowed
}

// lines returns all figures that have been measured. The largest difference between the two old
// builds applies to all figures: with so many of them, a difference of this size is probably noise.
func (f *figures) lines() (out []line) {
	medians := map[benchmark.Key]benchmark.Sample{}
	for _, r := range f.book.Rows() {
		medians[r.Key] = r.Sample
	}
	// The largest difference for each kind of figure, which is named by what it allows.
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

// report returns the lines as a Markdown table, and how many of them are worse than before.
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
	return stats.Table([]string{"requests", "to", "figure", "old", "new", "new / old", "old again / old", "allowed", ""}, cells), worse
}
