package loadgen

import (
	"maps"
	"math"
	"slices"
	"time"
)

// Stats summarises what the clients observed during one sample (usually a second) or a whole run.
type Stats struct {
	Requests int
	Errors   int
	Reasons  map[string]int // error counts by reason; with Profile.Path, also response counts by status
	P50, P99 time.Duration  // for a whole run, the median P50 and the highest P99 across its samples
	P999     time.Duration  // for a whole run, the highest across its samples
	Slowest  Request

	// Stall is the longest gap between successful writes or, with Profile.Path, between successful
	// requests.
	Stall      time.Duration
	StallStart time.Time

	// The following fields are only set for a whole run.
	Writes     int
	Acked      int // acknowledged writes
	Unknown    int // failed writes that may still have been applied
	Lost       int // acknowledged writes that are missing
	Duplicated int // writes applied twice, or applied despite being reported as not applied
	Stale      int // reads that missed a previously acknowledged write

	latencies []time.Duration
	p50s      []time.Duration
}

// Request describes a completed request.
type Request struct {
	Kind    string // "write", "read" or, with Profile.Path, "GET"
	Latency time.Duration
	Failure string // why the request failed; empty on success
	ID      string // request ID in the balancer's log, if known
}

// Consistent reports whether there were no lost writes, duplicate writes or stale reads.
func (s Stats) Consistent() bool { return s.Lost+s.Duplicated+s.Stale == 0 }

// summarize computes a sample's request count and percentiles from its latencies.
func (s *Stats) summarize() {
	slices.Sort(s.latencies)
	s.Requests = len(s.latencies)
	s.P50 = quantile(s.latencies, 0.5)
	s.P99 = quantile(s.latencies, 0.99)
	s.P999 = quantile(s.latencies, 0.999)
	s.latencies = nil
}

// add merges a sample into the totals for the run.
func (s *Stats) add(sample Stats) {
	s.Requests += sample.Requests
	s.Errors += sample.Errors
	for reason, n := range sample.Reasons {
		s.count(reason, n)
	}

	s.p50s = append(s.p50s, sample.P50)
	s.P50 = quantile(slices.Sorted(slices.Values(s.p50s)), 0.5)
	s.P99 = max(s.P99, sample.P99)
	s.P999 = max(s.P999, sample.P999)

	if sample.Stall > s.Stall {
		s.Stall = sample.Stall
		s.StallStart = sample.StallStart
	}
	if sample.Slowest.Latency > s.Slowest.Latency {
		s.Slowest = sample.Slowest
	}
}

func (s *Stats) count(reason string, n int) {
	if s.Reasons == nil {
		s.Reasons = map[string]int{}
	}
	s.Reasons[reason] += n
}

// CommonReasons returns the keys of Reasons in descending order of frequency.
func (s Stats) CommonReasons() []string {
	return slices.SortedFunc(maps.Keys(s.Reasons), func(a, b string) int { return s.Reasons[b] - s.Reasons[a] })
}

// quantile returns the q-quantile of sorted using the nearest-rank method, or 0 if sorted is empty.
func quantile(sorted []time.Duration, q float64) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	return sorted[max(int(math.Ceil(q*float64(len(sorted))))-1, 0)]
}
