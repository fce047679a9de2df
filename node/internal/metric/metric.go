// Package metric makes the metrics that a node computes at the moment when they are collected.
package metric

import "github.com/prometheus/client_golang/prometheus"

// Sink is the channel of a prometheus.Collector. Its methods put dengine_node_ before each name. Their
// labels have the names of all labels, and then all values: "a", "b", valueOfA, valueOfB.
type Sink chan<- prometheus.Metric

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
	desc := prometheus.NewDesc("dengine_node_"+name, help, labels[:count], nil)
	s <- prometheus.MustNewConstMetric(desc, kind, v, labels[count:]...)
}

// OneIf returns 1 for true, and 0 for false.
func OneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
