// Package metric builds metrics whose values are computed at collection time.
package metric

import "github.com/prometheus/client_golang/prometheus"

// Sink sends metrics to a prometheus.Collector's channel. Its methods take all the label names
// followed by all the values, as in "a", "b", valueOfA, valueOfB.
type Sink struct {
	To     chan<- prometheus.Metric
	Prefix string // prepended to every metric name
}

// Gauge emits a gauge with the value v.
func (s Sink) Gauge(name, help string, v float64, labels ...string) {
	s.send(prometheus.GaugeValue, name, help, v, labels)
}

// Counter emits a counter with the value v.
func (s Sink) Counter(name, help string, v float64, labels ...string) {
	s.send(prometheus.CounterValue, name, help, v, labels)
}

func (s Sink) send(kind prometheus.ValueType, name, help string, v float64, labels []string) {
	count := len(labels) / 2
	desc := prometheus.NewDesc(s.Prefix+name, help, labels[:count], nil)
	s.To <- prometheus.MustNewConstMetric(desc, kind, v, labels[count:]...)
}

// OneIf returns 1 if b is true and 0 otherwise.
func OneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
