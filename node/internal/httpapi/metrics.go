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

// StatusClass returns the value of the label "code" for a status, such as "2xx".
func StatusClass(status int) string { return statusClasses[classOf(status)] }

// Collector returns the counts of the responses, including those of the program.
func (a *API) Collector() prometheus.Collector { return &a.responseCounts }

var requestsDesc = prometheus.NewDesc("dengine_node_requests_total",
	"Requests served by the HTTP API, by class and status.", []string{"class", "code"}, nil)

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
