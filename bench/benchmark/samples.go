// Package benchmark has the common parts of the programs in bench. It sends requests in a closed
// loop, describes the machine, and turns rounds of measurements into medians, ratios, tables and
// charts. The programs in bench decide what to measure, and which limits the results must meet.
package benchmark

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/dengine/dengine/test/meter"
	"github.com/dengine/dengine/test/stats"
)

// Sample has the figures of one measurement. Figures that were not measured are zero.
type Sample struct {
	Requests    int     `json:"requests,omitempty"`
	PerSecond   float64 `json:"per_second,omitempty"` // requests per second
	P50         float64 `json:"p50_ms,omitempty"`
	P99         float64 `json:"p99_ms,omitempty"`
	P999        float64 `json:"p999_ms,omitempty"`
	Max         float64 `json:"max_ms,omitempty"`
	LoadCores   float64 `json:"load_cores,omitempty"`   // CPU time of the load, in cores
	ServerCores float64 `json:"server_cores,omitempty"` // CPU time of all servers, in cores
	OtherCores  float64 `json:"other_cores,omitempty"`  // CPU time of all other processes, in cores
	Stolen      float64 `json:"stolen_percent,omitempty"`

	// CPU time and memory of the server that is compared with others. The other servers are the
	// same for all.
	CPUMicros float64 `json:"cpu_us_per_request,omitempty"`
	RSS       float64 `json:"rss_mib,omitempty"`

	Written float64 `json:"written_bytes_per_second,omitempty"` // to disks, by all servers
	Flushes float64 `json:"flushes_per_second,omitempty"`       // cache flushes of all disks

	KeyBytes float64 `json:"bytes_per_key,omitempty"` // memory per key, without the key and the value themselves
}

// floats returns pointers to all figures except the number of requests.
func (s *Sample) floats() []*float64 {
	return []*float64{
		&s.PerSecond, &s.P50, &s.P99, &s.P999, &s.Max, &s.LoadCores, &s.ServerCores, &s.OtherCores, &s.Stolen,
		&s.CPUMicros, &s.RSS, &s.KeyBytes, &s.Written, &s.Flushes,
	}
}

// NewSample returns the sample for requests with these latencies.
func NewSample(took ...[]time.Duration) Sample {
	all := slices.Concat(took...)
	if len(all) == 0 {
		return Sample{}
	}
	slices.Sort(all)
	ms := func(q float64) float64 { return float64(stats.QuantileOfSorted(all, q)) / float64(time.Millisecond) }
	return Sample{Requests: len(all), P50: ms(0.5), P99: ms(0.99), P999: ms(0.999), Max: ms(1)}
}

// With returns the sample together with the CPU time and the disk writes of the measurement.
func (s Sample) With(u meter.Use) Sample {
	s.LoadCores, s.ServerCores, s.OtherCores, s.Stolen = u.Load, u.Servers, u.Others, u.Stolen
	s.Written, s.Flushes = u.Written, u.Flushes
	return s
}

// String returns the most important figures, for people who watch the measurement.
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
	return fmt.Sprintf("%.0f/s, p50 %.2f ms, p99 %.2f ms, max %.2f ms, %s", s.PerSecond, s.P50, s.P99, s.Max, cores)
}

// rounded returns the sample with three decimal places. More would only be noise.
func (s Sample) rounded() Sample {
	for _, v := range s.floats() {
		*v = thousandths(*v)
	}
	return s
}

func thousandths(v float64) float64 { return math.Round(1000*v) / 1000 }

// Figure is the name of a figure in a Sample.
type Figure string

// The names of the figures in the results files.
const (
	PerSecond Figure = "requests/s"
	P99       Figure = "p99 ms"
	Max       Figure = "max ms"
	KeyBytes  Figure = "memory B/key"
	PerCPU    Figure = "requests/CPU s" // CPU time of the load and of the servers together
	CPUMicros Figure = "CPU µs/request"
	RSS       Figure = "RSS MiB"
)

// get returns the figure with this name, or NaN if the name is unknown.
func (s Sample) get(f Figure) float64 {
	switch f {
	case PerSecond:
		return s.PerSecond
	case P99:
		return s.P99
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
	}
	return math.NaN()
}

// median returns a sample with the median of each figure.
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
	What        string `json:"what"`
	At          string `json:"at,omitempty"`
	Connections int    `json:"connections,omitempty"` // each has one request in flight
}

// String implements fmt.Stringer.
func (k Key) String() string {
	s := k.System + ", " + k.What
	if k.At != "" {
		s += " at " + k.At
	}
	if k.Connections > 0 {
		s += fmt.Sprintf(", %d connections", k.Connections)
	}
	return s
}

// Row holds the median of each figure across the rounds of one key.
type Row struct {
	Key
	Sample
}

// series holds the samples of one key.
type series struct {
	Key
	rounds []roundSample
}

type roundSample struct {
	round int // from 1
	Sample
}

// Book collects the samples of all rounds. A round has at most one sample for each key.
type Book struct {
	rows []*series
}

// Record adds a sample.
func (b *Book) Record(round int, k Key, s Sample) {
	r := b.find(k)
	if r == nil {
		r = &series{Key: k}
		b.rows = append(b.rows, r)
	}
	r.rounds = append(r.rounds, roundSample{round, s.rounded()})
}

func (b *Book) find(k Key) *series {
	for _, r := range b.rows {
		if r.Key == k {
			return r
		}
	}
	return nil
}

// Find returns the sample of a key in a round, and whether there is one.
func (b *Book) Find(round int, k Key) (Sample, bool) {
	if row := b.find(k); row != nil {
		for _, r := range row.rounds {
			if r.round == round {
				return r.Sample, true
			}
		}
	}
	return Sample{}, false
}

// Rows returns a row for each key, in the order in which the keys were first recorded.
func (b *Book) Rows() []Row {
	var out []Row
	for _, r := range b.rows {
		var samples []Sample
		for _, one := range r.rounds {
			samples = append(samples, one.Sample)
		}
		out = append(out, Row{r.Key, median(samples)})
	}
	return out
}
