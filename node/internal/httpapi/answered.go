package httpapi

import (
	"strconv"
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

// answered counts the responses of the API by class and by status / 100. It is a prometheus.Collector.
type answered [classWrite + 1][6]atomic.Uint64

func (a *answered) count(of class, status int) { a[of][min(status/100, 5)].Add(1) }

var answeredDesc = prometheus.NewDesc("dengine_node_requests_total", "Requests that the HTTP API answered, by class and status.", []string{"class", "code"}, nil)

// collectors returns the metrics of the API.
func (a *api) collectors() []prometheus.Collector {
	out := []prometheus.Collector{&a.answered, unchecked{a.routes.Metrics}}
	if a.server != nil && a.security.Certs != nil {
		out = append(out, prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "dengine_plain_connections_total", Help: "Connections of clients without TLS.",
		}, func() float64 { return float64(a.server.Stats().Plain) }))
	}
	return out
}

// Describe implements prometheus.Collector.
func (a *answered) Describe(out chan<- *prometheus.Desc) { out <- answeredDesc }

// Collect implements prometheus.Collector.
func (a *answered) Collect(out chan<- prometheus.Metric) {
	for of, name := range []string{"other", "read", "write"} {
		for i := 1; i < len(a[of]); i++ {
			out <- prometheus.MustNewConstMetric(answeredDesc, prometheus.CounterValue, float64(a[of][i].Load()), name, strconv.Itoa(i)+"xx")
		}
	}
}

// unchecked is a collector without descriptions, so that a program can register metrics at any time.
type unchecked struct{ prometheus.Collector }

// Describe implements prometheus.Collector.
func (unchecked) Describe(chan<- *prometheus.Desc) {}
