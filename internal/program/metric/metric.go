// Package metric builds metrics whose values are computed at collection time.
package metric

import "github.com/prometheus/client_golang/prometheus"

// Sink sends metrics to the channel of a prometheus.Collector. The labels of its methods list all
// names first, and then all values: "a", "b", valueOfA, valueOfB.
type Sink struct {
	To     chan<- prometheus.Metric
	Prefix string // of all metric names
}

// Gauge sends a gauge.
func (s Sink) Gauge(name, help string, v float64, labels ...string) {
	s.send(prometheus.GaugeValue, name, help, v, labels)
}

// Counter sends a counter.
func (s Sink) Counter(name, help string, v float64, labels ...string) {
	s.send(prometheus.CounterValue, name, help, v, labels)
}

func (s Sink) send(kind prometheus.ValueType, name, help string, v float64, labels []string) {
	count := len(labels) / 2
	desc := prometheus.NewDesc(s.Prefix+name, help, labels[:count], nil)
	s.To <- prometheus.MustNewConstMetric(desc, kind, v, labels[count:]...)
}

// OneIf returns 1 for true, and 0 for false.
func OneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
