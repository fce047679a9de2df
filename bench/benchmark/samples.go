package benchmark

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/dengine/dengine/test/procstat"
	"github.com/dengine/dengine/test/stats"
)

// A Sample holds the results of one measurement. Metrics that were not measured are zero.
type Sample struct {
	Requests    int
	PerSecond   float64 // requests per second
	P50         float64
	P99         float64
	P999        float64
	Max         float64
	LoadCores   float64 // cores used by the load generator
	ServerCores float64 // cores used by the servers
	OtherCores  float64 // cores used by all other processes

	// CPU and memory usage of the server under test, excluding any servers that are common to all
	// the systems being compared.
	CPUMicros float64
	RSS       float64

	Written float64 // total disk writes by the servers

	KeyBytes float64 // memory overhead per key, excluding the key and value

	// Results for clients that compete for a lock.
	Fairness    float64 // Jain's index of their acquisitions; 1 if all are equal
	LongestWait float64 // the most hand-overs that one call waited for
	HandOver    float64
}

// NewSample computes a Sample from request latencies.
func NewSample(latencies ...[]time.Duration) Sample {
	all := slices.Concat(latencies...)
	if len(all) == 0 {
		return Sample{}
	}
	slices.Sort(all)
	ms := func(q float64) float64 { return float64(stats.QuantileOfSorted(all, q)) / float64(time.Millisecond) }
	return Sample{Requests: len(all), P50: ms(0.5), P99: ms(0.99), P999: ms(0.999), Max: ms(1)}
}

// WithUsage returns a copy of s with the CPU and disk usage filled in from u.
func (s Sample) WithUsage(u procstat.Usage) Sample {
	s.LoadCores, s.ServerCores, s.OtherCores, s.Written = u.Load, u.Servers, u.Others, u.Written
	return s
}

// String returns a short summary for progress logs.
func (s Sample) String() string {
	cores := fmt.Sprintf("cores: load %.2f, servers %.2f, others %.2f", s.LoadCores, s.ServerCores, s.OtherCores)
	if s.KeyBytes != 0 {
		return fmt.Sprintf("%.1f B a key", s.KeyBytes)
	}
	if s.Requests == 0 {
		return cores
	}

	if s.CPUMicros > 0 {
		cores = fmt.Sprintf("%.1f µs of CPU a request, %.0f MiB, %s", s.CPUMicros, s.RSS, cores)
	}
	if s.Fairness > 0 {
		cores = fmt.Sprintf("fairness %.2f, longest wait %.0f hand-overs, %s", s.Fairness, s.LongestWait, cores)
	}
	return fmt.Sprintf("%.0f/s, p50 %.2f ms, p99 %.2f ms, max %.2f ms, %s", s.PerSecond, s.P50, s.P99, s.Max, cores)
}

// A Metric identifies one of the values that a measurement yields.
type Metric string

// Metric names, as they appear in the result files.
const (
	PerSecond Metric = "requests/s"
	P50       Metric = "p50 ms"
	P99       Metric = "p99 ms"
	P999      Metric = "p99.9 ms"
	Max       Metric = "max ms"
	KeyBytes  Metric = "memory B/key"
	Written   Metric = "written B/s"
	PerCPU    Metric = "requests/CPU s" // includes both load generator and server CPU time
	CPUMicros Metric = "CPU µs/request"
	RSS       Metric = "RSS MiB"
	ConnKiB   Metric = "memory KiB/connection"

	Fairness    Metric = "fairness"
	LongestWait Metric = "wait hand-overs"
	HandOver    Metric = "requests/hand-over"

	Pause    Metric = "pause ms" // the longest time without a successful request during one event
	Failed   Metric = "failed"   // requests that failed during one event
	Lost     Metric = "lost"     // acknowledged writes that one event lost
	Doubled  Metric = "doubled"  // writes that one event caused to be applied twice
	Requests Metric = "requests"
	CalmP99  Metric = "calm p99 ms" // P99 without the attack that is being measured

	// These are 1 if a long request survived the event, and 0 otherwise.
	Upload    Metric = "upload"
	LongPoll  Metric = "long poll"
	WebSocket Metric = "WebSocket"

	Ratio Metric = "ratio" // of two measurements from the same round
)

// Values returns the metrics that were measured.
func (s Sample) Values() Values {
	v := Values{
		PerSecond: s.PerSecond, P50: s.P50, P99: s.P99, P999: s.P999, Max: s.Max, KeyBytes: s.KeyBytes, Written: s.Written,
		CPUMicros: s.CPUMicros, RSS: s.RSS, Fairness: s.Fairness, LongestWait: s.LongestWait, HandOver: s.HandOver,
	}
	if cores := s.LoadCores + s.ServerCores; cores > 0 {
		v[PerCPU] = s.PerSecond / cores
	}
	maps.DeleteFunc(v, func(_ Metric, value float64) bool { return value == 0 })
	return v
}

// Key identifies a measurement that is repeated in each round.
type Key struct {
	System      string `json:"system"`
	Workload    string `json:"what"`
	Endpoint    string `json:"at,omitempty"`
	Connections int    `json:"connections,omitempty"` // one request in flight per connection
}

// String implements fmt.Stringer.
func (k Key) String() string {
	s := k.System + ", " + k.Workload
	if k.Endpoint != "" {
		s += " at " + k.Endpoint
	}
	if k.Connections > 0 {
		s += fmt.Sprintf(", %d connections", k.Connections)
	}
	return s
}
