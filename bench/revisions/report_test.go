package main

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

// A slowdown only counts as a regression if it exceeds both 7% and the difference between the two
// old builds.
func TestOnlySignificantSlowdownsCountAsRegressions(t *testing.T) {
	t.Parallel()
	sample := func(perSecond, cpuMicros float64) benchmark.Sample {
		return benchmark.Sample{PerSecond: perSecond, CPUMicros: cpuMicros}
	}

	for name, tt := range map[string]struct {
		oldCopy, newBuild benchmark.Sample // the old build scores 100 on both metrics
		regressions       int
	}{
		"equal":                     {sample(100, 100), sample(100, 100), 0},
		"faster":                    {sample(100, 100), sample(200, 50), 0},
		"slightly slower":           {sample(100, 100), sample(94, 106), 0},
		"lower throughput":          {sample(100, 100), sample(92, 100), 1},
		"more CPU time":             {sample(100, 100), sample(100, 108), 1},
		"slowdown within the noise": {sample(100, 85), sample(90, 105), 0},
		"slowdown beyond the noise": {sample(110, 100), sample(90, 112), 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var res results
			for turn := range 3 {
				res.record(turn, key(oldBuild, "PUT", atNodes), benchmark.Sample{PerSecond: 100, CPUMicros: 100})
				res.record(turn, key(oldCopy, "PUT", atNodes), tt.oldCopy)
				res.record(turn, key(newBuild, "PUT", atNodes), tt.newBuild)
			}

			table, regressions := report(res.comparisons())
			if regressions != tt.regressions {
				t.Errorf("got %d regressions, want %d:\n%s", regressions, tt.regressions, table)
			}
			if got := strings.Count(table, "**worse**"); got != tt.regressions {
				t.Errorf("table marks %d rows as worse, want %d:\n%s", got, tt.regressions, table)
			}
			if got := strings.Count(table, "| PUT |"); got != 2 {
				t.Errorf("table has %d PUT rows, want 2:\n%s", got, table)
			}
		})
	}
}
