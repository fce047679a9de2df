package benchmark

import (
	"fmt"
	"math"
)

// A Target is a figure to report, either as measured or relative to a baseline, and its acceptable range.
type Target struct {
	Name     string // shown in reports
	Subject  Key
	Metric   Metric
	Baseline Key     // if set, the figure is the ratio of Subject to Baseline
	AtLeast  float64 // zero means no lower bound
	AtMost   float64 // zero means no upper bound
}

// result returns where Evaluate records the target. Only such keys have no System.
func (t Target) result() (Key, Metric) {
	k := Key{Workload: t.Name, Connections: t.Subject.Connections}
	if t.Baseline != (Key{}) {
		return k, Ratio
	}
	return k, t.Metric
}

// Evaluate records the value of each target that the round has measured. Ratios are computed within a
// round so that a temporary slowdown of the machine affects both sides.
func (r *Round) Evaluate(targets []Target) {
	for _, t := range targets {
		v, ok := r.Find(t.Subject)[t.Metric]
		k, m := t.result()
		if m == Ratio {
			v /= r.Find(t.Baseline)[t.Metric]
		}
		if ok && !math.IsNaN(v) && !math.IsInf(v, 0) {
			r.Record(k, Values{m: v})
		}
	}
}

// Target returns the figure for a target that the rounds were evaluated for.
func (r Results) Target(t Target) Figure { return r.Figure(t.result()) }

// Missed returns one line for each target whose median is out of bounds.
func (r Results) Missed(targets []Target) (lines []string) {
	for _, t := range targets {
		f := r.Target(t)
		line := fmt.Sprintf("%s, %s: %.2f, want at ", t.Name, ClientsHeading(t.Subject.Connections), f.Median)
		switch {
		case f.Count == 0:
		case t.AtLeast > 0 && f.Median < t.AtLeast:
			lines = append(lines, fmt.Sprint(line, "least ", t.AtLeast))
		case t.AtMost > 0 && f.Median > t.AtMost:
			lines = append(lines, fmt.Sprint(line, "most ", t.AtMost))
		}
	}
	return lines
}
