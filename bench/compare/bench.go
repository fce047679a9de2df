package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/meter"
)

// bench has the results of a part.
type bench struct {
	window benchmark.Window
	round  int // from 1
	book   benchmark.Book

	failures []string // measurements of the current group that failed, with the reasons
}

// fail records a failed measurement. The other measurements of the group continue.
func (b *bench) fail(t harness.T, k benchmark.Key, err error) {
	t.Helper()
	line := fmt.Sprintf("%v: %v", k, err)
	b.failures = append(b.failures, line)
	t.Errorf("*** NOT MEASURED: %s", line)
}

// cluster is a system that is measured.
type cluster interface {
	pids() []int
	// steady returns an error if the leader has changed since the previous call.
	steady(harness.T) error
}

// request is a load with open connections, and the name of its measurement.
type request struct {
	benchmark.Key
	benchmark.Load
	close func()
}

// way is a way to send n requests at the same time to a cluster.
type way struct {
	cluster cluster
	load    func(n int) request
}

// inTurn measures the ways one after the other with n requests in flight. Each round begins with
// another one.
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

// open connects the stream, and returns it as the load of a measurement.
func open(t harness.T, k benchmark.Key, s benchmark.Stream) request {
	t.Helper()
	o, err := s.Open()
	if err != nil {
		t.Fatal(err)
	}
	return request{k, o.Run, o.Close}
}

// executable returns the path of this program, which also has the commands for servers.
func executable(t harness.T) string {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return self
}
