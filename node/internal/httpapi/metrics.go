package httpapi

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
)

// class categorises requests for metrics and authorization.
type class uint8

const (
	classOther class = iota // balancer sessions and unknown paths
	classRead
	classWrite
)

// responseCounts counts the API's requests and operations by class.
type responseCounts [classWrite + 1]struct {
	requests   [6]atomic.Uint64 // indexed by statusDigit
	operations atomic.Uint64
}

func (r *responseCounts) count(c class, status, operations int) {
	r[c].requests[statusDigit(status)].Add(1)
	r[c].operations.Add(uint64(operations))
}

// statusClasses lists the values of the "code" label, indexed by statusDigit.
var statusClasses = [...]string{1: "1xx", "2xx", "3xx", "4xx", "5xx"}

// statusDigit returns the first digit of an HTTP status code, capped at 5.
func statusDigit(status int) int { return min(status/100, 5) }

// StatusClass returns the "code" label for an HTTP status, such as "2xx".
func StatusClass(status int) string { return statusClasses[statusDigit(status)] }

// Collector returns a collector for the number of watchers and for the request counters, which also cover
// application routes.
func (a *API) Collector() prometheus.Collector { return prometheus.CollectorFunc(a.collect) }

var requestsDesc = prometheus.NewDesc("dengine_node_requests_total",
	"Requests served by the HTTP API, by class and status.", []string{"class", "code"}, nil)

var operationsDesc = prometheus.NewDesc("dengine_node_operations_total",
	"Like requests_total, but counts each key in POST /kv/get and each write in POST /kv/batch.",
	[]string{"class"}, nil)

var watchersDesc = prometheus.NewDesc("dengine_node_watchers",
	"Requests that are waiting for changes, by kind: stream or long_poll.", []string{"kind"}, nil)

func (a *API) collect(ch chan<- prometheus.Metric) {
	streams := a.feeds.watches.Load()
	polls := max(0, a.longPolls.Used()-streams)
	ch <- prometheus.MustNewConstMetric(watchersDesc, prometheus.GaugeValue, float64(streams), "stream")
	ch <- prometheus.MustNewConstMetric(watchersDesc, prometheus.GaugeValue, float64(polls), "long_poll")

	r := &a.responseCounts
	for c, name := range []string{"other", "read", "write"} {
		for digit := 1; digit < len(r[c].requests); digit++ {
			count := float64(r[c].requests[digit].Load())
			ch <- prometheus.MustNewConstMetric(requestsDesc, prometheus.CounterValue, count, name, statusClasses[digit])
		}
		operations := float64(r[c].operations.Load())
		ch <- prometheus.MustNewConstMetric(operationsDesc, prometheus.CounterValue, operations, name)
	}
}
