package main

import (
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestOurClientIsComparedWithFastestEtcdSetup(t *testing.T) {
	t.Parallel()
	op := clientOps[0]
	b := &bench{round: 1}
	for setup, rate := range map[string]float64{ourShared: 1000, etcdShared: 100, etcdPooled: 500, etcdSeparate: 200} {
		b.recorder.Record(b.round, op.key(setup, 64), benchmark.Sample{PerSecond: rate})
	}
	op.recordFastestEtcd(b, 64)

	verdict := b.recorder.Evaluate(clientTargets())[0]
	if verdict.Median != 2 {
		t.Errorf("our throughput relative to the fastest etcd setup = %v, want 2", verdict.Median)
	}
	if verdict.Met {
		t.Error("twice etcd's throughput met the performance goal, want the goal to require more")
	}
}
