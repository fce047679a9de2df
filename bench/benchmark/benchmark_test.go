package benchmark_test

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/procstat"
	"github.com/dengine/dengine/test/stats"
	"github.com/google/go-cmp/cmp"
)

func TestLatencyPercentilesCoverAllWorkers(t *testing.T) {
	t.Parallel()
	s := benchmark.NewSample([]time.Duration{3 * time.Millisecond}, nil, []time.Duration{time.Millisecond, 8 * time.Millisecond})

	want := benchmark.Sample{Requests: 3, P50: 3, P99: 8, P999: 8, Max: 8}
	if diff := cmp.Diff(want, s); diff != "" {
		t.Errorf("NewSample mismatch (-want +got):\n%s", diff)
	}
}

var (
	strong = benchmark.Key{System: "ours", Workload: "strong", Connections: 64}
	weak   = benchmark.Key{System: "ours", Workload: "weak", Connections: 64}
)

// Ratios are computed per round so that a temporary slowdown affects both sides equally. With this
// data, dividing the medians would give a different answer.
func TestResultsAreComparedWithBaselineFromSameRound(t *testing.T) {
	t.Parallel()
	var rec benchmark.Recorder
	for round, pair := range [][2]float64{{90, 100}, {45, 50}, {50, 100}} {
		rec.Record(round+1, strong, benchmark.Sample{PerSecond: pair[0]})
		rec.Record(round+1, weak, benchmark.Sample{PerSecond: pair[1]})
	}

	v := onlyVerdict(t, rec.Evaluate([]benchmark.Target{
		{Name: "x", Subject: strong, Baseline: weak, Metric: benchmark.PerSecond, AtLeast: 0.9},
	}))

	want := benchmark.Verdict{
		Name: "x", Connections: 64, Metric: benchmark.PerSecond, Ratio: true,
		Median: 0.9, Lowest: 0.5, Highest: 0.9, Rounds: 3, AtLeast: 0.9, Met: true,
	}
	if diff := cmp.Diff(want, v); diff != "" {
		t.Errorf("comparison with the baseline (-want +got):\n%s", diff)
	}
}

// If other processes take half of the CPU, throughput is halved but the CPU time per request stays
// the same.
func TestThroughputIsAlsoComparedPerCPUSecond(t *testing.T) {
	t.Parallel()
	var rec benchmark.Recorder
	rec.Record(1, strong, benchmark.Sample{PerSecond: 50, LoadCores: 0.5, ServerCores: 0.5})
	rec.Record(1, weak, benchmark.Sample{PerSecond: 100, LoadCores: 0.5, ServerCores: 1.5})

	v := onlyVerdict(t, rec.Evaluate([]benchmark.Target{{Subject: strong, Baseline: weak, Metric: benchmark.PerSecond}}))
	if v.Median != 0.5 {
		t.Errorf("throughput ratio = %v, want 0.5", v.Median)
	}
	if v.PerCPU != 1 {
		t.Errorf("throughput ratio per CPU second = %v, want 1", v.PerCPU)
	}
}

func TestComparisonSkipsIncompleteRounds(t *testing.T) {
	t.Parallel()
	var rec benchmark.Recorder
	rec.Record(1, strong, benchmark.Sample{PerSecond: 10})
	rec.Record(2, weak, benchmark.Sample{PerSecond: 20})

	target := benchmark.Target{Subject: strong, Baseline: weak, Metric: benchmark.PerSecond}
	if got := rec.Evaluate([]benchmark.Target{target}); len(got) != 0 {
		t.Errorf("Evaluate = %+v, want no results because no round measured both systems", got)
	}

	rec.Record(2, strong, benchmark.Sample{PerSecond: 5})
	v := onlyVerdict(t, rec.Evaluate([]benchmark.Target{target}))
	if v.Median != 0.25 {
		t.Errorf("median ratio to the baseline = %v, want 0.25", v.Median)
	}
	if v.Rounds != 1 {
		t.Errorf("the comparison used %d rounds, want only the one that measured both systems", v.Rounds)
	}
}

func TestPerformanceLimitsAreInclusive(t *testing.T) {
	t.Parallel()
	var rec benchmark.Recorder
	rec.Record(1, strong, benchmark.Sample{Max: 15})

	for _, tt := range []struct {
		atLeast, atMost float64
		met             bool
	}{
		{0, 0, true},
		{15, 0, true}, {15.1, 0, false},
		{0, 15, true}, {0, 14.9, false},
	} {
		v := onlyVerdict(t, rec.Evaluate([]benchmark.Target{
			{Subject: strong, Metric: benchmark.Max, AtLeast: tt.atLeast, AtMost: tt.atMost},
		}))
		if v.Met != tt.met {
			t.Errorf("15 ms is within the limits (AtLeast=%v, AtMost=%v): got %t, want %t", tt.atLeast, tt.atMost, v.Met, tt.met)
		}
		if v.Ratio {
			t.Error("a target with no baseline was evaluated as a ratio, want an absolute value")
		}
		if v.Median != 15 {
			t.Errorf("median of a single 15 ms sample = %v, want 15", v.Median)
		}
	}
}

func onlyVerdict(t *testing.T, verdicts []benchmark.Verdict) benchmark.Verdict {
	t.Helper()
	if len(verdicts) != 1 {
		t.Fatalf("Evaluate returned %d results, want 1: %+v", len(verdicts), verdicts)
	}
	return verdicts[0]
}

func TestBenchmarkReportsMedianThroughputAndLatency(t *testing.T) {
	t.Parallel()
	var rec benchmark.Recorder
	for round, s := range []benchmark.Sample{{PerSecond: 1, P99: 9}, {PerSecond: 5, P99: 7}, {PerSecond: 3, P99: 8}} {
		rec.Record(round+1, strong, s)
	}
	rec.Record(1, weak, benchmark.Sample{PerSecond: 4})

	want := []benchmark.Row{
		{Key: strong, Sample: benchmark.Sample{PerSecond: 3, P99: 8}},
		{Key: weak, Sample: benchmark.Sample{PerSecond: 4}},
	}
	if diff := cmp.Diff(want, rec.Rows()); diff != "" {
		t.Errorf("median results mismatch (-want +got):\n%s", diff)
	}
}

// A field that is missing from Sample.floats would silently be reported as not measured.
func TestBenchmarkReportsMedianOfEveryMetric(t *testing.T) {
	t.Parallel()
	var s benchmark.Sample
	fields := reflect.ValueOf(&s).Elem()
	for _, f := range fields.Fields() {
		if f.CanFloat() {
			f.SetFloat(1.23456)
		} else {
			f.SetInt(3)
		}
	}

	var rec benchmark.Recorder
	rec.Record(1, strong, s)

	got := reflect.ValueOf(rec.Rows()[0].Sample)
	for i := range got.NumField() {
		if f := got.Field(i); f.CanFloat() && f.Float() != 1.235 || f.CanInt() && f.Int() != 3 {
			t.Errorf("median of field %s = %v, want 1.235 for a float or 3 for an integer", got.Type().Field(i).Name, f)
		}
	}
}

func TestMeasurementExcludesWarmUp(t *testing.T) {
	t.Parallel()
	var answered, early atomic.Int64
	w := benchmark.Window{WarmUp: 100 * time.Millisecond, Duration: time.Second}
	warmUpEnd := time.Now().Add(w.WarmUp)

	s, _, err := w.Measure(procstat.New(os.Getpid()), benchmark.Clients(4, func(int) func() error {
		return func() error {
			<-time.After(5 * time.Millisecond)
			answered.Add(1)
			if time.Now().Before(warmUpEnd) {
				early.Add(1)
			}
			return nil
		}
	}))
	if err != nil {
		t.Fatal(err)
	}

	if s.Requests == 0 {
		t.Error("no requests were counted")
	}
	if s.P50 < 5 {
		t.Errorf("median latency = %v ms, want at least 5", s.P50)
	}
	if math.Abs(s.PerSecond-float64(s.Requests)) > 1e-6 {
		t.Errorf("requests per second = %v, want %d", s.PerSecond, s.Requests)
	}
	if int64(s.Requests) > answered.Load()-early.Load() {
		t.Errorf("Measure counted %d of %d requests, want it to exclude the %d from the warm-up", s.Requests, answered.Load(), early.Load())
	}
}

func TestMeasurementStopsIfRequestFails(t *testing.T) {
	t.Parallel()
	errBoom := errors.New("boom")
	w := benchmark.Window{Duration: time.Hour}

	_, _, err := w.Measure(procstat.New(), benchmark.Clients(2, func(n int) func() error {
		return func() error {
			if n == 1 {
				return errBoom
			}
			<-time.After(time.Millisecond)
			return nil
		}
	}))

	if !errors.Is(err, errBoom) {
		t.Errorf("Measure with a failing request: got %v, want %v", err, errBoom)
	}
}

func TestReportShowsResultsAndFailures(t *testing.T) {
	t.Parallel()
	var rec benchmark.Recorder
	rec.Record(1, strong, benchmark.Sample{
		Requests: 10, PerSecond: 1000, P50: 0.5, P99: 20, Max: 30, LoadCores: 0.5, ServerCores: 1.5, OtherCores: 0.25,
	})
	r := benchmark.Result{
		Date:     time.Date(2026, 1, 2, 0, 0, 0, 0, time.UTC),
		Command:  "make it",
		Seconds:  5,
		Machine:  benchmark.Machine{Cores: 2, Revision: "abc"},
		Versions: map[string]string{"wrk": "4.1", "etcd": "3.7"},
		Rows:     rec.Rows(),
		Problems: []string{"round 2, etcd: gone"},
		Missing:  []string{"no caddy here"},
		Ratios:   rec.Evaluate([]benchmark.Target{{Name: "slow", Subject: strong, Metric: benchmark.Max, AtMost: 15}}),
	}

	out := r.Provenance() + r.Tables()
	for _, want := range []string{
		"|slow |30 ms|\n",
		"|ours, strong          |1000 (20)|\n",
		"Failed measurements: 1.",
		"`make it`. Revision abc, 2026-01-02, 2 cores",
		"\n**Not measured:** no caddy here\n",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("report does not contain %q:\n%s", want, out)
		}
	}
}

func TestResultSurvivesSaveAndLoad(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "a", "b.json") // Save creates the directory
	var rec benchmark.Recorder
	rec.Record(1, strong, benchmark.Sample{PerSecond: 1000, P999: 3.5, CPUMicros: 17.5})
	want := benchmark.Result{Command: "make it", Rows: rec.Rows(), Missing: []string{"caddy"}}

	if err := stats.Save(file, want); err != nil {
		t.Fatal(err)
	}
	got, err := benchmark.ReadResult(file)
	if err != nil {
		t.Fatalf("ReadResult: %v", err)
	}

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("loaded result mismatch (-want +got):\n%s", diff)
	}
}
