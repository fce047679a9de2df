// Package traffic counts requests, writes the access log, and logs why requests fail.
package traffic

import (
	"bytes"
	"net"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// StatusClientLeft is the status in logs and metrics of a request whose client did not wait for the
// response. It is never sent: a client that has only closed its sending half gets status 503.
const StatusClientLeft = 499

// Traffic counts requests, and logs why they fail.
type Traffic struct {
	log        *zap.Logger
	Access     *AccessLog
	InFlight   atomic.Int64
	Responses  [2][6]atomic.Uint64 // by class and by status / 100; 0: the client has left
	Operations [2]atomic.Uint64    // by class
	Duration   [2]prometheus.Histogram
	longest    [2]atomic.Int64 // nanoseconds of the slowest request since the last call of Slowest
	slow       [2]atomic.Pointer[Record]
	Retries    [policy.Fail]atomic.Uint64 // by verdict

	UnknownOutcomes   atomic.Uint64 // writes whose clients got an unknown outcome
	InterruptedWrites atomic.Uint64 // writes that were in doubt at some time; a replay may have ended that
	Replays           atomic.Uint64 // further attempts of such writes
	ReadFailovers     atomic.Uint64 // reads that left a backend that could not serve them any more
}

// New returns a Traffic.
func New(log *zap.Logger) *Traffic {
	t := &Traffic{log: log, Access: newAccessLog(log)}
	for c := range t.Duration {
		t.Duration[c] = prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:        "dengine_lb_request_duration_seconds",
			Help:        "Time from receiving the request headers to the end of the response, including time spent waiting for a backend.",
			ConstLabels: prometheus.Labels{"class": policy.Class(c).String()},
			Buckets:     prometheus.ExponentialBuckets(0.0001, 2.5, 14),
		})
	}
	return t
}

// Record has what is counted and logged of a request.
type Record struct {
	Class      policy.Class
	Status     int
	Bytes      int64 // of the response body
	Start      time.Time
	Took       time.Duration // until the response was complete
	Held       time.Duration // how long the request waited for a backend
	Attempts   int
	Operations int    // number of reads or writes in the request; Finish defaults it to 1
	Backend    string // of the last attempt; empty: there was none
	IsLongPoll bool   // the request has waited for a change, so its duration is no latency
	Streamed   bool   // the duration depended on the client and the backend
	// Note is the code of an error from the balancer, or "broken: " and the cause if the response is
	// incomplete.
	Note string

	// Finish sets the following fields if the request is logged, or may be the slowest one.
	ID, Trace    string
	Method, Path string          // without the query, which may contain secrets
	Tries        []FailedAttempt // failed attempts
	client       string
}

// Finish counts a request whose response is complete, and logs it. head and id are those of the
// request.
func (t *Traffic) Finish(r *Record, client net.Conn, head *http1.Head, id []byte) {
	r.Took = time.Since(r.Start)
	statusClass := r.Status / 100 // package message accepts only statuses from 100 to 599
	if r.Status == StatusClientLeft {
		statusClass = 0
	}
	t.Responses[r.Class][statusClass].Add(1)
	r.Operations = max(1, r.Operations)
	t.Operations[r.Class].Add(uint64(r.Operations))
	if !r.IsLongPoll {
		t.Duration[r.Class].Observe(r.Took.Seconds())
	}
	t.InFlight.Add(-1)
	isLogged := t.Access.file.Load() != nil
	isSlowest := r.Took >= slowFrom && int64(r.Took) > t.longest[r.Class].Load()
	if isLogged || isSlowest {
		path, _, _ := bytes.Cut(head.Target, []byte("?"))
		r.client = client.RemoteAddr().String()
		r.Method = string(head.Method)
		r.Path = string(path)
		r.ID = string(id)
		r.Trace = string(head.Get("traceparent")) // W3C Trace Context
	}
	if !r.Streamed && !r.IsLongPoll {
		t.keepIfSlowest(r)
	}
	if isLogged {
		t.Access.write(r)
	}
}

// slowFrom is the shortest duration of a request that Slowest describes.
const slowFrom = 10 * time.Millisecond

// keepIfSlowest keeps r if it is the slowest request of its class.
func (t *Traffic) keepIfSlowest(r *Record) {
	longest := &t.longest[r.Class]
	for {
		before := longest.Load()
		if int64(r.Took) <= before {
			return
		}
		if longest.CompareAndSwap(before, int64(r.Took)) {
			break
		}
	}
	// Finish has not described the request if it saw a slower one before a call of Slowest.
	if r.Method != "" && r.Took >= slowFrom {
		t.slow[r.Class].Store(new(*r))
	}
}

// Slowest returns the duration of the slowest request of a class since the last call. It also
// returns the request if that took at least slowFrom, and nil otherwise.
func (t *Traffic) Slowest(c policy.Class) (time.Duration, *Record) {
	longest := t.longest[c].Swap(0)
	return time.Duration(longest), t.slow[c].Swap(nil)
}

// LogError logs that a request got an error from the balancer. backend is that of the last
// attempt, or "", and err its error.
func (t *Traffic) LogError(backend string, problem *protocol.Problem, err error) {
	t.log.Warn("requests are failing", zap.Int("status", problem.Status), zap.String("code", problem.Code),
		zap.String("cause", problem.Message), zap.String("backend", backend), zap.NamedError("last_error", err))
}
