package benchmark

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/test/procstat"
)

// A Load sends requests until the span expires and returns the latencies of those that completed
// within it.
//
// All loads in this package are closed-loop: each client waits for a response before sending its
// next request. Any error aborts the measurement, since the latency of a failed request is
// meaningless.
type Load func(Span) ([]time.Duration, error)

// A Span is the time interval being measured. It excludes the warm-up.
type Span struct{ start, end time.Time }

// Contains reports whether t falls within the span.
func (s Span) Contains(t time.Time) bool { return !t.Before(s.start) && t.Before(s.end) }

// Expired reports whether the span has passed, in which case clients must stop sending requests.
func (s Span) Expired(now time.Time) bool { return !now.Before(s.end) }

// Clients returns a Load that runs n clients in separate goroutines. It calls newClient once per
// client to get a function that sends a single request.
func Clients(n int, newClient func(client int) func() error) Load {
	return func(s Span) ([]time.Duration, error) {
		latencies, errs := make([][]time.Duration, n), make([]error, n)
		var wg sync.WaitGroup
		var failed atomic.Bool // tells the other clients to stop

		for i := range n {
			request := newClient(i)
			wg.Go(func() {
				for start := time.Now(); !s.Expired(start) && !failed.Load(); {
					if errs[i] = request(); errs[i] != nil {
						failed.Store(true)
						return
					}
					end := time.Now()
					if s.Contains(end) {
						latencies[i] = append(latencies[i], end.Sub(start))
					}
					start = end
				}
			})
		}

		wg.Wait()
		return slices.Concat(latencies...), cmp.Or(errs...)
	}
}

// A Window specifies the timing of a measurement.
type Window struct {
	WarmUp   time.Duration // how long to run the load before measuring
	Duration time.Duration // how long to measure
}

// Measure runs load and returns its statistics, along with the resources used by the load generator
// and the servers.
func (w Window) Measure(m procstat.Meter, load Load) (Sample, procstat.Usage, error) {
	s := Span{start: time.Now().Add(w.WarmUp)}
	s.end = s.start.Add(w.Duration)

	var latencies []time.Duration
	var loadErr error
	done := make(chan struct{}) // closed early only if the load fails
	go func() {
		defer close(done)
		latencies, loadErr = load(s)
	}()

	wait := func(until time.Time) {
		select {
		case <-done:
		case <-time.After(time.Until(until)):
		}
	}
	wait(s.start)
	usage, err := m.Measure(func() { wait(s.end) })
	<-done
	if err := cmp.Or(loadErr, err); err != nil {
		return Sample{}, usage, err
	}

	sample := NewSample(latencies).WithUsage(usage)
	sample.PerSecond = float64(sample.Requests) / w.Duration.Seconds()
	return sample, usage, nil
}
