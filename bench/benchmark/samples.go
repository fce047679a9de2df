package benchmark

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/dengine/dengine/test/procstat"
	"github.com/dengine/dengine/test/stats"
)

// A Sample holds the results of one measurement. Metrics that were not measured are zero.
type Sample struct {
	Requests    int     `json:"requests,omitempty"`
	PerSecond   float64 `json:"per_second,omitempty"` // requests per second
	P50         float64 `json:"p50_ms,omitempty"`
	P99         float64 `json:"p99_ms,omitempty"`
	P999        float64 `json:"p999_ms,omitempty"`
	Max         float64 `json:"max_ms,omitempty"`
	LoadCores   float64 `json:"load_cores,omitempty"`   // cores used by the load generator
	ServerCores float64 `json:"server_cores,omitempty"` // cores used by the servers
	OtherCores  float64 `json:"other_cores,omitempty"`  // cores used by all other processes
	Stolen      float64 `json:"stolen_percent,omitempty"`

	// CPU and memory usage of the server under test, excluding any servers that are common to all
	// the systems being compared.
	CPUMicros float64 `json:"cpu_us_per_request,omitempty"`
	RSS       float64 `json:"rss_mib,omitempty"`

	Written float64 `json:"written_bytes_per_second,omitempty"` // total disk writes by the servers
	Flushes float64 `json:"flushes_per_second,omitempty"`       // cache flushes across all disks

	KeyBytes float64 `json:"bytes_per_key,omitempty"` // memory overhead per key, excluding the key and value

	// Results for clients that compete for a lock.
	Fairness    float64 `json:"fairness,omitempty"`                // Jain's index of their acquisitions; 1 if all are equal
	LongestWait float64 `json:"longest_wait_hand_overs,omitempty"` // the most hand-overs that one call waited for
	HandOver    float64 `json:"requests_per_hand_over,omitempty"`
}

// floats returns pointers to every field except Requests.
func (s *Sample) floats() []*float64 {
	return []*float64{
		&s.PerSecond, &s.P50, &s.P99, &s.P999, &s.Max, &s.LoadCores, &s.ServerCores, &s.OtherCores, &s.Stolen,
		&s.CPUMicros, &s.RSS, &s.KeyBytes, &s.Written, &s.Flushes, &s.Fairness, &s.LongestWait, &s.HandOver,
	}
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
	s.LoadCores, s.ServerCores, s.OtherCores, s.Stolen = u.Load, u.Servers, u.Others, u.Stolen
	s.Written, s.Flushes = u.Written, u.Flushes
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

// rounded returns s rounded to three decimal places. Any further digits are just noise.
func (s Sample) rounded() Sample {
	for _, v := range s.floats() {
		*v = round3(*v)
	}
	return s
}

func round3(v float64) float64 { return math.Round(1000*v) / 1000 }

// A Metric identifies one of the values in a Sample.
type Metric string

// Metric names, as they appear in the result files.
const (
	PerSecond Metric = "requests/s"
	P99       Metric = "p99 ms"
	P999      Metric = "p99.9 ms"
	Max       Metric = "max ms"
	KeyBytes  Metric = "memory B/key"
	PerCPU    Metric = "requests/CPU s" // includes both load generator and server CPU time
	CPUMicros Metric = "CPU µs/request"
	RSS       Metric = "RSS MiB"

	Fairness    Metric = "fairness"
	LongestWait Metric = "wait hand-overs"
	HandOver    Metric = "requests/hand-over"

	Pause  Metric = "pause ms" // the longest time without a successful request during one event
	Failed Metric = "failed"   // requests that failed during one event
	Ratio  Metric = "ratio"    // of two measurements from the same round
)

// get returns the value of the given metric, or NaN if the metric is unknown.
func (s Sample) get(m Metric) float64 {
	switch m {
	case PerSecond:
		return s.PerSecond
	case P99:
		return s.P99
	case P999:
		return s.P999
	case Max:
		return s.Max
	case KeyBytes:
		return s.KeyBytes
	case PerCPU:
		return s.PerSecond / (s.LoadCores + s.ServerCores)
	case CPUMicros:
		return s.CPUMicros
	case RSS:
		return s.RSS
	case Fairness:
		return s.Fairness
	case LongestWait:
		return s.LongestWait
	case HandOver:
		return s.HandOver
	}
	return math.NaN()
}

// median returns the field-by-field median of samples.
func median(samples []Sample) (out Sample) {
	var requests []int
	values := make([][]float64, len(out.floats()))
	for _, s := range samples {
		requests = append(requests, s.Requests)
		for i, v := range s.floats() {
			values[i] = append(values[i], *v)
		}
	}

	out.Requests = stats.Quantile(requests, 0.5)
	for i, v := range out.floats() {
		*v = stats.Quantile(values[i], 0.5)
	}
	return out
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

// A Row holds the median results for one key across all rounds.
type Row struct {
	Key
	Sample
}

// A series holds all the samples recorded for one key.
type series struct {
	Key
	rounds []roundSample
}

type roundSample struct {
	round int // starts at 1
	Sample
}

// A Recorder collects samples over multiple rounds, at most one per key in each round.
type Recorder struct {
	rows []*series
}

// Record adds a sample.
func (r *Recorder) Record(round int, k Key, s Sample) {
	entry := r.find(k)
	if entry == nil {
		entry = &series{Key: k}
		r.rows = append(r.rows, entry)
	}
	entry.rounds = append(entry.rounds, roundSample{round, s.rounded()})
}

func (r *Recorder) find(k Key) *series {
	for _, entry := range r.rows {
		if entry.Key == k {
			return entry
		}
	}
	return nil
}

// Find returns the sample recorded for k in the given round, if any.
func (r *Recorder) Find(round int, k Key) (Sample, bool) {
	if row := r.find(k); row != nil {
		for _, sample := range row.rounds {
			if sample.round == round {
				return sample.Sample, true
			}
		}
	}
	return Sample{}, false
}

// Rows returns a row for each key, in the order in which the keys were first recorded.
func (r *Recorder) Rows() []Row {
	var out []Row
	for _, entry := range r.rows {
		var samples []Sample
		for _, sample := range entry.rounds {
			samples = append(samples, sample.Sample)
		}
		out = append(out, Row{entry.Key, median(samples)})
	}
	return out
}
