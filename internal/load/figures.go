package load

import (
	"maps"
	"math"
	"slices"
	"time"
)

// Figures are what clients noticed in a second, or during the whole load.
type Figures struct {
	Requests int
	Errors   int
	Reasons  map[string]int // number of errors by reason; for Profile.Path, also number of responses by status
	P50, P99 time.Duration  // of a second; for the whole load, the median P50 and the highest P99 of all seconds
	Worst    Request        // the slowest request
	// Stall is the longest time without a successful write, or for Profile.Path without a
	// successful request.
	Stall   time.Duration
	Stalled time.Time // when that time began

	// Only for the whole load.
	Writes  int
	Acked   int // acknowledged writes
	Unknown int // failed writes that the cluster may have applied
	Lost    int // acknowledged writes that are missing
	Doubled int // writes that were applied twice, or although the response said otherwise
	Stale   int // reads that did not return a write that was acknowledged before

	took []time.Duration
	p50s []time.Duration
}

// Request is one request of a client.
type Request struct {
	What   string // "write" or "read"
	Took   time.Duration
	Failed string // reason of the error; empty if the request succeeded
	ID     string // the request's ID in the balancer's log; empty if unknown
}

// Consistent reports whether no write was lost or applied twice, and no read was stale.
func (f Figures) Consistent() bool { return f.Lost+f.Doubled+f.Stale == 0 }

// summarize computes the figures of one second.
func (f *Figures) summarize() {
	slices.Sort(f.took)
	f.Requests = len(f.took)
	f.P50 = quantile(f.took, 0.5)
	f.P99 = quantile(f.took, 0.99)
	f.took = nil
}

// add adds one second to the figures of the whole load.
func (f *Figures) add(s Figures) {
	f.Requests += s.Requests
	f.Errors += s.Errors
	for reason, n := range s.Reasons {
		f.count(reason, n)
	}
	f.p50s = append(f.p50s, s.P50)
	f.P50 = quantile(slices.Sorted(slices.Values(f.p50s)), 0.5)
	f.P99 = max(f.P99, s.P99)
	if s.Stall > f.Stall {
		f.Stall = s.Stall
		f.Stalled = s.Stalled
	}
	if s.Worst.Took > f.Worst.Took {
		f.Worst = s.Worst
	}
}

func (f *Figures) count(reason string, n int) {
	if f.Reasons == nil {
		f.Reasons = map[string]int{}
	}
	f.Reasons[reason] += n
}

// CommonReasons returns the keys of Reasons, the most frequent first.
func (f Figures) CommonReasons() []string {
	return slices.SortedFunc(maps.Keys(f.Reasons), func(a, b string) int { return f.Reasons[b] - f.Reasons[a] })
}

// quantile returns a quantile of sorted values by nearest rank, or 0 if there are no values.
func quantile(sorted []time.Duration, q float64) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	return sorted[max(int(math.Ceil(q*float64(len(sorted))))-1, 0)]
}
