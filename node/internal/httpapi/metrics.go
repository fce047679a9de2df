package httpapi

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
)

// class is the purpose of a request.
type class uint8

const (
	classOther class = iota // sessions of balancers, and unknown paths
	classRead
	classWrite
)

// responseCounts counts the responses of the API by class and by status / 100. It is a
// prometheus.Collector.
type responseCounts [classWrite + 1][6]atomic.Uint64

func (r *responseCounts) count(c class, status int) { r[c][classOf(status)].Add(1) }

// statusClasses has the values of the label "code", by the result of classOf.
var statusClasses = [...]string{1: "1xx", "2xx", "3xx", "4xx", "5xx"}

// classOf returns the first digit of a status, but at most 5.
func classOf(status int) int { return min(status/100, 5) }

var requestsDesc = prometheus.NewDesc("dengine_node_requests_total",
	"Requests that the HTTP API answered, by class and status.", []string{"class", "code"}, nil)

// collectors returns the metrics of the node and its API.
func (a *api) collectors() []prometheus.Collector {
	out := []prometheus.Collector{
		a.node, a.security, &a.responseCounts, a.routes.durations, a.routes.conflicts, a.tasks.Failures,
	}
	if a.server != nil && a.security.Certs != nil {
		out = append(out, prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "dengine_plain_connections_total",
			Help: "Connections of clients without TLS.",
		}, func() float64 { return float64(a.server.Stats().Plain) }))
	}
	return out
}

// Describe implements prometheus.Collector.
func (r *responseCounts) Describe(out chan<- *prometheus.Desc) { out <- requestsDesc }

// Collect implements prometheus.Collector.
func (r *responseCounts) Collect(out chan<- prometheus.Metric) {
	for c, name := range []string{"other", "read", "write"} {
		for digit := 1; digit < len(r[c]); digit++ {
			count := float64(r[c][digit].Load())
			out <- prometheus.MustNewConstMetric(requestsDesc, prometheus.CounterValue, count, name, statusClasses[digit])
		}
	}
}

// uncheckedCollector is a collector without descriptions, so that a program can register metrics at
// any time.
type uncheckedCollector struct{ prometheus.Collector }

// Describe implements prometheus.Collector.
func (uncheckedCollector) Describe(chan<- *prometheus.Desc) {}
