package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/meter"
)

// A bench runs a suite's measurements and collects the results.
type bench struct {
	window benchmark.Window
	round  int // starts at 1
	book   benchmark.Book

	failures []string // errors from the current group's measurements
}

// fail records a failed measurement without aborting the rest of the group.
func (b *bench) fail(t harness.T, k benchmark.Key, err error) {
	t.Helper()
	line := fmt.Sprintf("%v: %v", k, err)
	b.failures = append(b.failures, line)
	t.Errorf("*** NOT MEASURED: %s", line)
}

// A cluster is a system under test.
type cluster interface {
	pids() []int
	// checkLeader returns an error if the leader has changed since the previous call.
	steady(harness.T) error
}

// A measurement is a named load that is connected and ready to run.
type request struct {
	benchmark.Key
	benchmark.Load
	close func()
}

// A variant is one of the setups being compared: a cluster, and a function that prepares a load of
// n concurrent requests for it.
type way struct {
	cluster cluster
	load    func(n int) request
}

// measureEach measures each variant in turn with n requests in flight. The order is rotated every
// round.
func (b *bench) inTurn(t harness.T, n int, ways ...way) {
	t.Helper()
	for i := range ways {
		w := ways[(b.round+i)%len(ways)]
		b.measure(t, w.cluster, w.load(n))
	}
}

func (b *bench) measure(t harness.T, c cluster, r request) {
	t.Helper()
	defer r.close()
	sample, _, err := b.window.Measure(meter.New(c.pids()...), r.Load)
	if err := errors.Join(err, c.steady(t)); err != nil {
		b.fail(t, r.Key, err)
		return
	}
	b.record(t, r.Key, sample)
}

func (b *bench) record(t harness.T, k benchmark.Key, s benchmark.Sample) {
	b.book.Record(b.round, k, s)
	t.Logf("%v: %v", k, s)
}

// open connects s and wraps it in a measurement.
func open(t harness.T, k benchmark.Key, s benchmark.Stream) request {
	t.Helper()
	o, err := s.Open()
	if err != nil {
		t.Fatal(err)
	}
	return request{k, o.Run, o.Close}
}

// executable returns the path of the current binary, so that servers can be run as its subcommands.
func executable(t harness.T) string {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return self
}
