package routing

import (
	"sync/atomic"
	"time"
)

// An outlierDetector uses the results of requests to spot a backend that is failing even though it
// passes its health checks. If the backend stops responding or cannot serve reads, reads avoid it
// as long as another is available, and it is probed until it recovers.
type outlierDetector struct {
	Responses  atomic.Uint64 // responses and parts of buffered bodies received since startup
	hung       atomic.Bool   // if set, reads avoid the backend
	probeStart atomic.Int64  // when the pending probe was sent, in Unix nanoseconds; zero if none
	// errorRate is a moving average of the fraction of requests that fail, multiplied by
	// errorRateScale.
	errorRate atomic.Int32
}

const errorRateScale = 1 << 10

// RecordResult adds the result of a request or TCP connection to the error rate, which covers
// roughly the last 16 results. Concurrent calls can lose an update, but that is harmless for an
// average.
func (o *outlierDetector) RecordResult(failed bool) {
	rate := o.errorRate.Load()
	if failed {
		rate += errorRateScale / 16
	}
	o.errorRate.Store(rate * 15 / 16)
}

// FailsMoreThan reports whether be has a significantly higher error rate than other. Failing is
// often fast, so such a backend must not be preferred just because it looks less busy.
func (be *Backend) FailsMoreThan(other *Backend) bool {
	return be.Outlier.errorRate.Load() > other.Outlier.errorRate.Load()+errorRateScale/5
}

// RecordResponse counts a response from the backend and clears its hung flag.
func (o *outlierDetector) RecordResponse() {
	o.Responses.Add(1)
	if o.hung.Load() {
		o.hung.Store(false)
	}
}

// Hung reports whether reads should avoid the backend.
func (o *outlierDetector) Hung() bool { return o.hung.Load() }

// MarkHung marks the backend as hung, unless it has responded in the meantime. The argument is the
// value of o.Responses that the caller last saw.
func (o *outlierDetector) MarkHung(responses uint64) {
	if o.Responses.Load() == responses {
		o.hung.Store(true)
	}
}

// ProbeAge returns how long the pending probe has been waiting, or zero if there is none.
func (o *outlierDetector) ProbeAge(now time.Time) time.Duration {
	since := o.probeStart.Load()
	if since == 0 {
		return 0
	}
	return max(now.Sub(time.Unix(0, since)), 1)
}

// RecordRejectedRead records that a node rejected a read because it has no leader. If the node
// still claims to be ready, reads avoid it until it answers a probe.
func (r *Registry) RecordRejectedRead(be *Backend) {
	if r.View().isReader(be) {
		be.Outlier.hung.Store(true)
		r.Probe(be, 0)
	}
}

// minProbeTimeout is the minimum time that a probe waits for a response.
const minProbeTimeout = 5 * time.Second

// Probe sends a test request to be in the background, unless one is already pending. This
// distinguishes a backend that is slow on one request from one that is not responding at all.
//
// The caller must either be serving a client request or hold r.mu, so that Wait cannot miss the
// probe.
func (r *Registry) Probe(be *Backend, timeout time.Duration) {
	if r.ctx.Err() != nil {
		return
	}
	acquired := be.Outlier.probeStart.CompareAndSwap(0, time.Now().UnixNano())
	if !acquired {
		return
	}

	r.wg.Go(func() {
		start, unanswered, wasResponsive := time.Now(), be.unanswered.Load(), !be.UnresponsiveFor(0)
		if r.prober.checkReads(r.ctx, be, r.upkeep.SendsRequests, be.Timeouts.Raise(max(timeout, minProbeTimeout))) {
			// A probe that waited out an outage says nothing about how slow the node is.
			if r.upkeep.SendsRequests && wasResponsive && be.unanswered.Load() == unanswered {
				be.Timeouts.Observe(time.Since(start))
			}
			be.Outlier.RecordResponse()
		}
		be.Outlier.probeStart.Store(0)
	})
}
