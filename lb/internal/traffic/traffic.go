// Package traffic counts requests, writes the access log, and logs why requests fail.
package traffic

import (
	"bytes"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// StatusClientGone is the status recorded in logs and metrics when the client disconnects before
// the response. It is never sent; a client that has only half-closed its connection receives a 503.
const StatusClientGone = 499

// Traffic collects request metrics and logs failures. Its two-element arrays are indexed by
// retry.Class.
type Traffic struct {
	log    *zap.Logger
	Access *AccessLog

	InFlight    atomic.Int64
	Responses   [2][6]atomic.Uint64 // the second index is status/100, or 0 for StatusClientGone
	Operations  [2]atomic.Uint64    // other than those in Refused
	Refused     [2]atomic.Uint64    // operations whose status is a refusal
	LastRefusal atomic.Int64        // the latest such status
	Served      Served
	Duration    [2]prometheus.Histogram
	maxDuration [2]atomic.Int64 // in nanoseconds; reset by Slowest
	slowest     [2]atomic.Pointer[Record]
	Retries     [retry.Fail]atomic.Uint64 // indexed by verdict

	UnknownOutcomes  atomic.Uint64 // writes reported to the client as having an unknown outcome
	UnansweredWrites atomic.Uint64 // writes that were ever in doubt, even if a replay resolved them
	Replays          atomic.Uint64 // retries of writes in doubt
	Abandoned        atomic.Uint64 // requests whose client disconnected, other than long polls
	ReadFailovers    atomic.Uint64 // reads moved off a backend that could no longer serve them
}

// New returns a Traffic with the access log disabled.
func New(log *zap.Logger) *Traffic {
	t := &Traffic{log: log, Access: newAccessLog(log)}
	for c := range t.Duration {
		t.Duration[c] = prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:        "dengine_lb_request_duration_seconds",
			Help:        "Time from receiving the request headers to the end of the response, including time spent waiting for a backend.",
			ConstLabels: prometheus.Labels{"class": retry.Class(c).String()},
			Buckets:     prometheus.ExponentialBuckets(0.0001, 2.5, 14),
		})
	}
	return t
}

// A Record describes one request for the metrics and access log.
type Record struct {
	Class      retry.Class
	Status     int
	Bytes      int64 // size of the response body
	Start      time.Time
	Took       time.Duration // time until the response was complete
	Held       time.Duration // how long the request waited for a backend
	Attempts   int
	Operations int    // number of reads or writes in the request; Finish defaults it to 1
	Backend    string // backend used by the last attempt, if any
	IsLongPoll bool   // the request waited for a change, so Took does not measure latency
	Streamed   bool   // Took depends on the speed of both the client and the backend

	// Note is the error code if the balancer generated an error, or "broken: " followed by the
	// cause if the response was cut short.
	Note string

	// Finish fills in the request's details only if it is logged or could be the slowest one.
	ID, Trace    string
	Method, Path string          // Path excludes the query, which may contain secrets
	Tries        []FailedAttempt // set by the caller
	client       string
}

// Finish counts and logs a completed request, given its headers and ID.
func (t *Traffic) Finish(r *Record, client *httpserver.Conn, head *http1.Head, id []byte) {
	r.Took = time.Since(r.Start)
	statusClass := r.Status / 100 // statuses outside 100-599 were rejected during parsing
	if r.Status == StatusClientGone {
		statusClass = 0
	}
	if r.wasAbandoned(client) {
		t.Abandoned.Add(1)
	}

	t.Responses[r.Class][statusClass].Add(1)
	r.Operations = max(1, r.Operations)
	t.countOperations(r)
	if !r.IsLongPoll {
		t.Duration[r.Class].Observe(r.Took.Seconds())
	}
	t.InFlight.Add(-1)

	logged := t.Access.file.Load() != nil
	isSlowest := r.Took >= slowThreshold && int64(r.Took) > t.maxDuration[r.Class].Load()
	if logged || isSlowest {
		path, _, _ := bytes.Cut(head.Target, []byte("?"))
		r.client = client.RemoteAddr().String()
		r.Method = string(head.Method)
		r.Path = string(path)
		r.ID = string(id)
		r.Trace = string(head.Get("traceparent")) // W3C Trace Context
	}

	if !r.Streamed && !r.IsLongPoll {
		t.recordIfSlowest(r)
	}
	if logged {
		t.Access.write(r)
	}
}

// countOperations counts r's reads or writes, and credits them to the backend if it served them.
func (t *Traffic) countOperations(r *Record) {
	n := uint64(r.Operations)
	if isRefusal(r.Status) {
		t.LastRefusal.Store(int64(r.Status))
		t.Refused[r.Class].Add(n)
		return
	}

	t.Operations[r.Class].Add(n)
	if r.Backend != "" && r.Note == "" && r.Status < StatusClientGone {
		t.Served.counters(r.Backend)[r.Class].Add(n)
	}
}

// isRefusal reports whether status rejects the request itself, as 401 does. Some 4xx statuses are
// instead ordinary answers about the data, such as a missing key or a failed condition.
func isRefusal(status int) bool {
	switch status {
	case http.StatusNotFound, http.StatusConflict, http.StatusGone, http.StatusPreconditionFailed,
		http.StatusRequestedRangeNotSatisfiable, StatusClientGone:
		return false
	}
	return status/100 == 4
}

// minClientTimeout is the shortest timeout that we expect of a client. It spares faster requests a
// system call in wasAbandoned.
const minClientTimeout = 100 * time.Millisecond

// wasAbandoned reports whether the client stopped waiting for the response, which is normal only for
// a long poll. The status does not always tell, because a write that has reached a node runs to
// completion. Unless the response is streamed, it has not been sent yet, so the client should still be there.
func (r *Record) wasAbandoned(client *httpserver.Conn) bool {
	if r.IsLongPoll || r.Streamed {
		return false
	}
	return r.Status == StatusClientGone || (r.Took >= minClientTimeout && client.ClientGone())
}

// slowThreshold is the minimum duration for which Slowest returns a request's details.
const slowThreshold = 10 * time.Millisecond

// recordIfSlowest saves r if it is the slowest request in its class so far.
func (t *Traffic) recordIfSlowest(r *Record) {
	maxDuration := &t.maxDuration[r.Class]
	for {
		prev := maxDuration.Load()
		if int64(r.Took) <= prev {
			return
		}
		if maxDuration.CompareAndSwap(prev, int64(r.Took)) {
			break
		}
	}

	// The details can be missing if Finish saw a slower request just before Slowest reset the
	// maximum.
	if r.Method != "" && r.Took >= slowThreshold {
		t.slowest[r.Class].Store(new(*r))
	}
}

// Slowest returns the duration of the slowest request in class c since the previous call. It also
// returns the request's Record, or nil if it took less than slowThreshold.
func (t *Traffic) Slowest(c retry.Class) (time.Duration, *Record) {
	maxDuration := t.maxDuration[c].Swap(0)
	return time.Duration(maxDuration), t.slowest[c].Swap(nil)
}

// LogError logs an error response generated by the balancer. backend and err describe the last
// attempt, if there was one.
func (t *Traffic) LogError(backend string, problem *protocol.Problem, err error) {
	t.log.Warn("requests are failing", zap.Int("status", problem.Status), zap.String("code", problem.Code),
		zap.String("cause", problem.Message), zap.String("backend", backend), zap.NamedError("last_error", err))
}
