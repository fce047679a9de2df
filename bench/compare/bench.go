package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

// A bench runs a suite's measurements and collects the results.
type bench struct {
	window  benchmark.Window
	targets []benchmark.Target
	run     *benchmark.Run
	round   *benchmark.Round // the one being measured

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
	checkLeader(harness.T) error
}

// A measurement is a named load that is connected and ready to run.
type measurement struct {
	benchmark.Key
	benchmark.Load
	close func()
}

// A variant is one of the setups being compared: a cluster, and a function that prepares a load of
// n concurrent requests for it.
type variant struct {
	cluster cluster
	load    func(n int) measurement
}

// interleave gives each system a turn, and returns the round for bench.add.
func interleave[S any](b *bench, systems []S, turn func(S)) *benchmark.Round {
	return benchmark.Interleave(systems, func(s S, round *benchmark.Round) {
		b.round = round
		turn(s)
	})
}

// add evaluates the targets for a finished round, and stores it.
func (b *bench) add(round *benchmark.Round) {
	round.Evaluate(b.targets)
	b.run.Add(round)
}

// measureEach measures one round of the variants, with n requests in flight.
func (b *bench) measureEach(t harness.T, n int, variants ...variant) {
	t.Helper()
	b.add(interleave(b, variants, func(v variant) { b.measure(t, v.cluster, v.load(n)) }))
}

func (b *bench) measure(t harness.T, c cluster, m measurement) {
	t.Helper()
	defer m.close()
	sample, _, err := b.window.Measure(procstat.New(c.pids()...), m.Load)
	if err := errors.Join(err, c.checkLeader(t)); err != nil {
		b.fail(t, m.Key, err)
		return
	}
	b.record(t, m.Key, sample)
}

func (b *bench) record(t harness.T, k benchmark.Key, s benchmark.Sample) {
	b.round.Record(k, s.Values())
	t.Logf("%v: %v", k, s)
}

// open connects s and wraps it in a measurement.
func open(t harness.T, k benchmark.Key, s benchmark.Stream) measurement {
	t.Helper()
	gen, err := s.Open()
	if err != nil {
		t.Fatal(err)
	}
	return measurement{k, gen.Run, gen.Close}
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
