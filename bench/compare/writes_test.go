package main

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestWriteBenchmarkHighlightsMissedGoals(t *testing.T) {
	t.Parallel()
	for perSecond, want := range map[float64]string{
		220: "|2.20 (≥2.2)|",
		210: "|2.10 (≥2.2) **missed**|",
	} {
		var rec benchmark.Recorder
		rec.Record(1, writeKey("etcd", atLeader, 256), benchmark.Sample{PerSecond: 100, LoadCores: 1, ServerCores: 1})
		rec.Record(1, writeKey("dengine", atLeader, 256), benchmark.Sample{PerSecond: perSecond, LoadCores: 1})

		out := writeSuite().tables(benchmark.Result{Rows: rec.Rows(), Ratios: rec.Evaluate(writeTargets())})
		if !strings.Contains(out, want) {
			t.Errorf("tables do not contain %q:\n%s", want, out)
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
