package main

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestWriteTables(t *testing.T) {
	t.Parallel()
	for perSecond, want := range map[float64]string{
		280: "|2.80 (≥2.8)|",
		270: "|2.70 (≥2.8) **missed**|",
	} {
		var b benchmark.Book
		b.Record(1, writeKey("etcd", atLeader, 256), benchmark.Sample{PerSecond: 100, LoadCores: 1, ServerCores: 1})
		b.Record(1, writeKey(storeSystem("wal"), atLeader, 256), benchmark.Sample{PerSecond: perSecond, LoadCores: 1})

		out := writePart().tables(benchmark.Result{Rows: b.Rows(), Ratios: b.Judge(writePromises())})
		if !strings.Contains(out, want) {
			t.Errorf("tables do not contain %q:\n%s", want, out)
		}
	}
}

func TestWriteTargets(t *testing.T) {
	t.Parallel()
	found := 0
	for _, p := range writePromises() {
		if p.AtLeast > 0 {
			found++
		}
	}

	if want := len(etcdTargets) + 2*len(balancerTargets); found != want {
		t.Errorf("%d ratios have a target, want %d", found, want)
	}
}
