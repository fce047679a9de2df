package benchmark_test

import (
	"errors"
	"math"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/procstat"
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

// evaluate returns the results of rounds that each have the given samples for strong and weak.
func evaluate(target benchmark.Target, samples ...[2]benchmark.Sample) benchmark.Results {
	var rounds []*benchmark.Round
	for _, pair := range samples {
		round := new(benchmark.Round)
		round.Record(strong, pair[0].Values())
		round.Record(weak, pair[1].Values())
		round.Evaluate([]benchmark.Target{target})
		rounds = append(rounds, round)
	}
	return benchmark.Summarize(rounds...)
}

func rates(ours, theirs float64) [2]benchmark.Sample {
	return [2]benchmark.Sample{{PerSecond: ours}, {PerSecond: theirs}}
}

// With this data, dividing the medians would give 0.5. The last two rounds are incomplete.
func TestResultsAreComparedWithBaselineFromSameRound(t *testing.T) {
	t.Parallel()
	target := benchmark.Target{Name: "x", Subject: strong, Baseline: weak, Metric: benchmark.PerSecond}
	tables := evaluate(target, rates(90, 100), rates(45, 50), rates(50, 100), rates(10, 0), rates(0, 100)).LoadTables()

	for _, want := range []string{"| figure | 64 clients |", "| x | 0.90 (0.50–0.90) |", "rounds: 3.", "| ours, weak | 100 (50–100) |"} {
		if !strings.Contains(tables, want) {
			t.Errorf("tables do not contain %q:\n%s", want, tables)
		}
	}
}

// If other processes take half of the CPU, throughput is halved but the CPU time per request stays
// the same.
func TestThroughputCanBeComparedPerCPUSecond(t *testing.T) {
	t.Parallel()
	target := benchmark.Target{Subject: strong, Baseline: weak, Metric: benchmark.PerCPU}
	results := evaluate(target, [2]benchmark.Sample{
		{PerSecond: 50, LoadCores: 0.5, ServerCores: 0.5}, {PerSecond: 100, LoadCores: 0.5, ServerCores: 1.5},
	})
	if got := results.Target(target).Median; got != 1 {
		t.Errorf("throughput ratio per CPU second = %v, want 1", got)
	}
}

func TestPerformanceLimitsAreInclusive(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		atLeast, atMost float64
		met             bool
	}{
		{0, 0, true},
		{15, 0, true}, {15.1, 0, false},
		{0, 15, true}, {0, 14.9, false},
	} {
		target := benchmark.Target{Subject: strong, Metric: benchmark.PerSecond, AtLeast: tt.atLeast, AtMost: tt.atMost}
		missed := evaluate(target, rates(15, 1)).Missed([]benchmark.Target{target})
		if met := missed == nil; met != tt.met {
			t.Errorf("15 is within the limits (AtLeast=%v, AtMost=%v): got %t, want %t", tt.atLeast, tt.atMost, met, tt.met)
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
