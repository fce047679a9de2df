package main

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestEverySizeAtWhichEtcdIsFasterIsListed(t *testing.T) {
	t.Parallel()
	round := new(benchmark.Round)
	record := func(op string, goroutines int, ratio float64) {
		round.Record(benchmark.Key{Workload: op + sharedClient, Connections: goroutines}, benchmark.Values{benchmark.Ratio: ratio})
	}
	record("get-json-16kB", 64, 1.01)
	record("get-json-100kB", 16, 0.99)
	record("put-1MB", 1, 0.7)

	const want = "etcd is faster at reads of 100 kB from 16 goroutines, and writes of 1 MB from one goroutine.\n"
	if got := slowerSizes(benchmark.Summarize(round)); got != want {
		t.Errorf("slowerSizes = %q, want %q", got, want)
	}
}

func TestHeadlineShowsHowManyTimesSoonerWatchersSeeAWrite(t *testing.T) {
	t.Parallel()
	round := new(benchmark.Round)
	round.Record(benchmark.Key{Workload: audiences[0].name + watchDelay, Connections: 1000}, benchmark.Values{benchmark.Ratio: 0.4})

	const want = "| watching a prefix |  |  | 2.5 |"
	if got := headlineClients(benchmark.Summarize(round)); !strings.Contains(got, want) {
		t.Errorf("the table lacks %q:\n%s", want, got)
	}
}
