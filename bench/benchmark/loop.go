package benchmark

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/test/meter"
)

// A Load sends requests until the span expires and returns the latencies of those that completed
// within it.
//
// All loads in this package are closed-loop: each client waits for a response before sending its
// next request. Any error aborts the measurement, since the latency of a failed request is
// meaningless.
type Load func(Span) ([]time.Duration, error)

// A Span is the time interval being measured. It excludes the warm-up.
type Span struct{ from, to time.Time }

// Contains reports whether t falls within the span.
func (s Span) Counts(then time.Time) bool { return !then.Before(s.from) && then.Before(s.to) }

// Expired reports whether the span has passed, in which case clients must stop sending requests.
func (s Span) Over(now time.Time) bool { return !now.Before(s.to) }

// Clients returns a Load that runs n clients in separate goroutines. It calls newClient once per
// client to get a function that sends a single request.
func Clients(n int, each func(client int) func() error) Load {
	return func(s Span) ([]time.Duration, error) {
		took, errs := make([][]time.Duration, n), make([]error, n)
		var clients sync.WaitGroup
		var failed atomic.Bool // tells the other clients to stop

		for i := range n {
			request := each(i)
			clients.Go(func() {
				for start := time.Now(); !s.Over(start) && !failed.Load(); {
					if errs[i] = request(); errs[i] != nil {
						failed.Store(true)
						return
					}
					end := time.Now()
					if s.Counts(end) {
						took[i] = append(took[i], end.Sub(start))
					}
					start = end
				}
			})
		}

		clients.Wait()
		return slices.Concat(took...), cmp.Or(errs...)
	}
}

// A Window specifies the timing of a measurement.
type Window struct {
	WarmUp time.Duration // how long to run the load before measuring
	Length time.Duration // how long to measure
}

// Measure runs load and returns its statistics, along with the resources used by the load generator
// and the servers.
func (w Window) Measure(m meter.Meter, load Load) (Sample, meter.Use, error) {
	s := Span{from: time.Now().Add(w.WarmUp)}
	s.to = s.from.Add(w.Length)

	var took []time.Duration
	var failure error
	done := make(chan struct{}) // closed early only if the load fails
	go func() {
		defer close(done)
		took, failure = load(s)
	}()

	wait := func(until time.Time) {
		select {
		case <-done:
		case <-time.After(time.Until(until)):
		}
	}
	wait(s.from)
	use, err := m.Over(func() { wait(s.to) })
	<-done
	if err := cmp.Or(failure, err); err != nil {
		return Sample{}, use, err
	}

	sample := NewSample(took).With(use)
	sample.PerSecond = float64(sample.Requests) / w.Length.Seconds()
	return sample, use, nil
}
