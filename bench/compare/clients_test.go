package main

import (
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestOurClientIsComparedWithFastestEtcdSetup(t *testing.T) {
	t.Parallel()
	op := clientOps[0]
	round := new(benchmark.Round)
	for setup, rate := range map[string]float64{ourShared: 1000, etcdShared: 100, etcdPooled: 500, etcdSeparate: 200} {
		round.Record(op.key(setup, 64), benchmark.Values{benchmark.PerSecond: rate})
	}
	op.recordFastestEtcd(round, 64)
	round.Evaluate(clientTargets())

	const want = "get, one shared client / etcd, 64 clients: 2.00, want at least 4"
	if got := benchmark.Summarize(round).Missed(clientTargets()); len(got) != 1 || got[0] != want {
		t.Errorf("missed targets = %q, want %q", got, want)
	}
}
