package server

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
)

// registerMetrics registers the node and API metrics alongside the application's.
func (s *Server) registerMetrics() error {
	security := s.Node.Security()
	collectors := append(s.Routes.Collectors(), s.Node, security, s.API.Collector(), s.Tasks.Failures,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "dengine_node_failing_tasks",
			Help: "Application tasks that have failed at least five times in a row.",
		}, func() float64 { return float64(len(s.Tasks.Failing())) }))
	if s.apiServer != nil && security.Certs != nil {
		collectors = append(collectors, prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "dengine_plain_connections_total",
			Help: "Client connections without TLS.",
		}, func() float64 { return float64(s.apiServer.Stats().Plain) }))
	}

	for _, c := range collectors {
		if err := s.Metrics.Register(c); err != nil {
			return fmt.Errorf("an application metric has the same name as a node metric: %w", err)
		}
	}
	return nil
}

// uncheckedCollector hides a collector's descriptors, which allows the application to register more
// metrics at any time.
type uncheckedCollector struct{ prometheus.Collector }

// Describe implements prometheus.Collector.
func (uncheckedCollector) Describe(chan<- *prometheus.Desc) {}
