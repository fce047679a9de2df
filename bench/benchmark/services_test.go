package benchmark_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/dengine/dengine/bench/benchmark"
)

// event returns the results of one event, given the pause and the failed and lost writes for each proxy.
func event(service, name string, proxies map[string][3]float64) benchmark.Results {
	round := new(benchmark.Round)
	for proxy, v := range proxies {
		round.Record(benchmark.Key{Endpoint: service, Workload: name, System: proxy},
			benchmark.Values{benchmark.Pause: v[0], benchmark.Failed: v[1], benchmark.Lost: v[2]})
	}
	return benchmark.Summarize(round)
}

func TestServiceTargetsApplyToEveryRival(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, service string
		ours          [3]float64
		want          []string
	}{
		{"at the limits", "redis", [3]float64{1200, 6, 2}, nil},
		{"pause", "redis", [3]float64{1201, 6, 2}, []string{"redis, restart: paused for 1201 ms, against 200 (quick)"}},
		{"failed", "redis", [3]float64{200, 7, 2}, []string{"redis, restart: 7.0 writes failed, against 6.0 (careful)"}},
		{"lost", "redis", [3]float64{200, 6, 3}, []string{"redis, restart: 3.0 writes lost, against 2.0 (careful)"}},
		{"etcd's own limit", "etcd", [3]float64{1001, 0, 0}, []string{"etcd, restart: paused for 1001 ms, against a limit of 1000"}},
	} {
		r := event(tt.service, "restart", map[string][3]float64{benchmark.OurProxy: tt.ours, "quick": {200, 50, 9}, "careful": {900, 6, 2}})
		if diff := cmp.Diff(tt.want, r.MissedServiceTargets()); diff != "" {
			t.Errorf("%s (-want +got):\n%s", tt.name, diff)
		}
	}
}

func TestServiceSummaryShowsBestRivalInEachCell(t *testing.T) {
	t.Parallel()
	r := event("redis", "kill", map[string][3]float64{benchmark.OurProxy: {100, 1, 0}, "quick": {200, 50, 9}, "careful": {900, 6, 2}})

	const want = "| kill | 100.0 ms / 200.0 ms | 1.0 / 6.0 | 0 / 2.0 |"
	if got := r.ServiceSummary("redis"); !strings.Contains(got, want) {
		t.Errorf("summary lacks %q:\n%s", want, got)
	}
}
