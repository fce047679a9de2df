package main

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestWriteBenchmarkHighlightsMissedGoals(t *testing.T) {
	t.Parallel()
	const line = "Missed target: writes, dengine / etcd, 256 clients: 2.10, want at least 2.2\n"
	for perSecond, want := range map[float64]string{220: "", 210: line} {
		var rec benchmark.Recorder
		rec.Record(1, writeKey("etcd", atLeader, 256), benchmark.Sample{PerSecond: 100, LoadCores: 1, ServerCores: 1})
		rec.Record(1, writeKey("dengine", atLeader, 256), benchmark.Sample{PerSecond: perSecond, LoadCores: 1})

		result := benchmark.Result{Rows: rec.Rows(), Ratios: rec.Evaluate(writeTargets())}
		o := options{outDir: t.TempDir(), enforceLimits: true}
		var out strings.Builder
		if err := writeSuite().report(o, result, &out); err != nil {
			t.Fatal(err)
		}

		if _, got, _ := strings.Cut(out.String(), "writes.json\n"); got != want {
			t.Errorf("%v writes/s: output after the tables = %q, want %q", perSecond, got, want)
		}
		if err, wantErr := checkResult(o, result), want != ""; (err != nil) != wantErr {
			t.Errorf("%v writes/s: --limits returned %v, want an error: %t", perSecond, err, wantErr)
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
