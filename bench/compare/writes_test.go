package main

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestWriteBenchmarkHighlightsMissedGoals(t *testing.T) {
	t.Parallel()
	const line = "Missed target: writes, dengine / etcd, 256 clients: 2.10, want at least 2.2\n"
	for perSecond, want := range map[float64]bool{220: false, 210: true} {
		round := new(benchmark.Round)
		round.Record(writeKey("etcd", atLeader, 256), benchmark.Values{benchmark.PerSecond: 100})
		round.Record(writeKey("dengine", atLeader, 256), benchmark.Values{benchmark.PerSecond: perSecond})
		round.Evaluate(writeTargets())

		var out strings.Builder
		missed := writeSuite().report(options{enforceLimits: true}, benchmark.Summarize(round), &out)
		if got := strings.HasSuffix(out.String(), line); got != want {
			t.Errorf("%v writes/s: output ends with the missed target: got %t, want %t", perSecond, got, want)
		}
		if got := missed != nil; got != want {
			t.Errorf("%v writes/s: --limits fails: got %t, want %t", perSecond, got, want)
		}
	}
}

func TestWriteBenchmarkChecksEveryPerformanceGoal(t *testing.T) {
	t.Parallel()
	found := 0
	for _, p := range writeTargets() {
		if p.AtLeast > 0 {
			found++
		}
	}

	if want := len(etcdTargets) + len(balancerTargets); found != want {
		t.Errorf("%d comparisons have a performance goal, want %d", found, want)
	}
}
