package main

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

// A slowdown only counts as a regression if it exceeds both 7% and the difference between the two
// old builds.
func TestVerdict(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		again, next benchmark.Sample // requests/s and CPU time; 100 is the value of the old build
		worse       int
	}{
		"equal":                           {benchmark.Sample{PerSecond: 100, CPUMicros: 100}, benchmark.Sample{PerSecond: 100, CPUMicros: 100}, 0},
		"faster":                          {benchmark.Sample{PerSecond: 100, CPUMicros: 100}, benchmark.Sample{PerSecond: 200, CPUMicros: 50}, 0},
		"a little slower":                 {benchmark.Sample{PerSecond: 100, CPUMicros: 100}, benchmark.Sample{PerSecond: 94, CPUMicros: 106}, 0},
		"fewer requests":                  {benchmark.Sample{PerSecond: 100, CPUMicros: 100}, benchmark.Sample{PerSecond: 92, CPUMicros: 100}, 1},
		"more CPU time":                   {benchmark.Sample{PerSecond: 100, CPUMicros: 100}, benchmark.Sample{PerSecond: 100, CPUMicros: 108}, 1},
		"less than the old builds differ": {benchmark.Sample{PerSecond: 100, CPUMicros: 85}, benchmark.Sample{PerSecond: 90, CPUMicros: 105}, 0},
		"more than the old builds differ": {benchmark.Sample{PerSecond: 110, CPUMicros: 100}, benchmark.Sample{PerSecond: 90, CPUMicros: 112}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var f figures
			for turn := range 3 {
				f.book.Record(turn, key(oldBuild, "PUT", atNodes), benchmark.Sample{PerSecond: 100, CPUMicros: 100})
				f.book.Record(turn, key(oldAgain, "PUT", atNodes), tt.again)
				f.book.Record(turn, key(newBuild, "PUT", atNodes), tt.next)
			}

			table, worse := report(f.lines())
			if worse != tt.worse || strings.Count(table, "**worse**") != tt.worse || strings.Count(table, "| PUT |") != 2 {
				t.Errorf("%d figures are worse, want %d, in a table with 2 figures:\n%s", worse, tt.worse, table)
			}
		})
	}
}
