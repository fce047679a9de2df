package load

import (
	"maps"
	"math"
	"slices"
	"time"
)

// Stats summarises what the clients observed during one sample (usually a second) or a whole run.
type Figures struct {
	Requests int
	Errors   int
	Reasons  map[string]int // error counts by reason; with Profile.Path, also response counts by status
	P50, P99 time.Duration  // for a whole run, the median P50 and the highest P99 across its samples
	Worst    Request

	// Stall is the longest gap between successful writes or, with Profile.Path, between successful
	// requests.
	Stall   time.Duration
	Stalled time.Time

	// The following fields are only set for a whole run.
	Writes  int
	Acked   int // acknowledged writes
	Unknown int // failed writes that may still have been applied
	Lost    int // acknowledged writes that are missing
	Doubled int // writes applied twice, or applied despite being reported as not applied
	Stale   int // reads that missed a previously acknowledged write

	took []time.Duration
	p50s []time.Duration
}

// Request describes a completed request.
type Request struct {
	What   string // "write", "read" or, with Profile.Path, "GET"
	Took   time.Duration
	Failed string // why the request failed; empty on success
	ID     string // request ID in the balancer's log, if known
}

// Consistent reports whether there were no lost writes, duplicate writes or stale reads.
func (f Figures) Consistent() bool { return f.Lost+f.Doubled+f.Stale == 0 }

// summarize computes a sample's request count and percentiles from its latencies.
func (f *Figures) summarize() {
	slices.Sort(f.took)
	f.Requests = len(f.took)
	f.P50 = quantile(f.took, 0.5)
	f.P99 = quantile(f.took, 0.99)
	f.took = nil
}

// add merges a sample into the totals for the run.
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

// CommonReasons returns the keys of Reasons in descending order of frequency.
func (f Figures) CommonReasons() []string {
	return slices.SortedFunc(maps.Keys(f.Reasons), func(a, b string) int { return f.Reasons[b] - f.Reasons[a] })
}

// quantile returns the q-quantile of sorted using the nearest-rank method, or 0 if sorted is empty.
func quantile(sorted []time.Duration, q float64) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	return sorted[max(int(math.Ceil(q*float64(len(sorted))))-1, 0)]
}
