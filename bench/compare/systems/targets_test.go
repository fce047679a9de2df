package main

import (
	"maps"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestPatroniLimits(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, event string
		ours        benchmark.Values
		wantErr     bool
	}{
		{"closed sessions", kill, benchmark.Values{benchmark.Failed: 6}, false},
		{"refused", kill, benchmark.Values{refused: 1}, true},
		{"read-only", freeze, benchmark.Values{readOnly: 1}, true},
		{"not ready in a switchover", switchover, benchmark.Values{notReady: 1, anyNotReady: 1}, false},
		{"quick switchover", switchover, benchmark.Values{benchmark.Pause: 2999}, false},
		{"slow switchover", switchover, benchmark.Values{benchmark.Pause: 3000}, true},
		{"level after a dead host", deadHost, benchmark.Values{benchmark.Pause: 6000}, false},
		{"slower after a dead host", deadHost, benchmark.Values{benchmark.Pause: 6001}, true},
	} {
		values := benchmark.Values{benchmark.Pause: 1000}
		maps.Copy(values, tt.ours)
		round := new(benchmark.Round)
		round.Record(benchmark.Key{Endpoint: "patroni", Workload: tt.event, System: ours}, values)
		round.Record(benchmark.Key{Endpoint: "patroni", Workload: tt.event, System: documentedHAProxy},
			benchmark.Values{benchmark.Pause: 6000, refused: 100})

		if err := checkPatroni(benchmark.Summarize(round)); (err != nil) != tt.wantErr {
			t.Errorf("%s: error = %v, want one: %v", tt.name, err, tt.wantErr)
		}
	}
}

func TestFewRestartsMayShowAShutdown(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		restarts, unlucky int
		wantErr           bool
	}{
		{2, 1, false}, {2, 2, true}, {30, 5, false}, {30, 6, true},
	} {
		rounds := make([]*benchmark.Round, tt.restarts)
		for i := range rounds {
			values := benchmark.Values{anyNotReady: 0}
			if i < tt.unlucky {
				values[anyNotReady] = 1
			}
			rounds[i] = new(benchmark.Round)
			rounds[i].Record(benchmark.Key{Endpoint: "patroni", Workload: restart, System: ours}, values)
		}

		if err := checkPatroni(benchmark.Summarize(rounds...)); (err != nil) != tt.wantErr {
			t.Errorf("%d of %d restarts: error = %v, want one: %v", tt.unlucky, tt.restarts, err, tt.wantErr)
		}
	}
}
