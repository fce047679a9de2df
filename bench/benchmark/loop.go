package benchmark

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/test/meter"
)

// Load sends requests until the span is over, and returns the latency of each request that counts.
// The loads of this package are closed loops: each client sends a request, waits for the response,
// and sends the next request. An error stops the measurement, since a failed request says nothing
// about speed.
type Load func(Span) ([]time.Duration, error)

// Span is the time between the start and the end of a measurement. The warm-up is before its start.
type Span struct{ from, to time.Time }

// Counts reports whether a response at this time is part of the measurement.
func (s Span) Counts(then time.Time) bool { return !then.Before(s.from) && then.Before(s.to) }

// Over reports whether clients must stop sending requests.
func (s Span) Over(now time.Time) bool { return !now.Before(s.to) }

// Clients returns a load with n clients, each in a goroutine of its own. The function each returns
// a client's function for sending one request.
func Clients(n int, each func(client int) func() error) Load {
	return func(s Span) ([]time.Duration, error) {
		took, errs := make([][]time.Duration, n), make([]error, n)
		var clients sync.WaitGroup
		var failed atomic.Bool // one client has failed, so that the others stop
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

// Window has the durations of a measurement.
type Window struct {
	WarmUp time.Duration // how long the load runs before the measurement
	Length time.Duration // how long the measurement takes
}

// Measure runs a load, and returns its figures, and what the load and the servers used.
func (w Window) Measure(m meter.Meter, load Load) (Sample, meter.Use, error) {
	s := Span{from: time.Now().Add(w.WarmUp)}
	s.to = s.from.Add(w.Length)
	var took []time.Duration
	var failure error
	done := make(chan struct{}) // closed before the end of the span only after a failure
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
