package main

import (
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestClientsAreComparedWithFastestEtcdSetup(t *testing.T) {
	t.Parallel()
	op := clientOps[0]
	b := &bench{round: 1}
	for setup, rate := range map[string]float64{ourShared: 1000, etcdShared: 100, etcdPooled: 500, etcdSeparate: 200} {
		b.recorder.Record(b.round, op.key(setup, 64), benchmark.Sample{PerSecond: rate})
	}
	op.recordFastestEtcd(b, 64)

	verdict := b.recorder.Evaluate(clientTargets())[0]
	if verdict.Median != 2 {
		t.Errorf("ratio = %v, want 2", verdict.Median)
	}
	if verdict.Met {
		t.Error("a ratio of 2 met the target, want a miss")
	}
}
