package chaos

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/stats"
)

// A process that does not leak uses about the same resources after an hour as after a minute. To
// detect leaks, we sample each process's metrics during a round, discard the first third as
// warm-up, and compare the medians of the other two thirds. A restarted process starts a new series
// of samples.

// A resource is something that a process can leak.
type resource struct {
	metric string
	name   string
	unit   float64 // divisor for printed values

	// Usage counts as growing only if the median rises by more than both tolerances. relTolerance
	// is a fraction of the earlier median.
	absTolerance, relTolerance float64
	failsRound                 bool // if false, growth is only noted in the report
}

// resources returns the resources to monitor. Each absolute tolerance is larger than what one fault
// or client uses, but smaller than what many of them would leak.
func resources() []resource {
	const mib = 1 << 20
	return []resource{
		{metric: "go_goroutines", name: "goroutines", unit: 1, absTolerance: 40, relTolerance: 0.1, failsRound: true},
		{metric: "process_open_fds", name: "open files", unit: 1, absTolerance: 40, relTolerance: 0.1, failsRound: true},
		{metric: "go_gc_heap_live_bytes", name: "MiB of heap", unit: mib, absTolerance: 8 * mib, relTolerance: 0.25},
		{metric: "process_resident_memory_bytes", name: "MiB resident", unit: mib, absTolerance: 16 * mib, relTolerance: 0.25},
	}
}

// trend compares the medians of the middle and last thirds of samples. It returns a description
// such as "12 to 13 goroutines" and reports whether usage grew.
func (r resource) trend(samples []sample) (text string, grew bool) {
	var values []float64
	for _, s := range samples {
		values = append(values, s[r.metric])
	}

	third := len(values) / 3
	from, to := stats.Quantile(values[third:len(values)-third], 0.5), stats.Quantile(values[len(values)-third:], 0.5)
	return fmt.Sprintf("%.0f to %.0f %s", from/r.unit, to/r.unit, r.name), to-from > max(r.absTolerance, r.relTolerance*from)
}

// A sample is a snapshot of a process's metrics.
type sample map[string]float64

const (
	sampleInterval = 500 * time.Millisecond

	// sampleTimeout limits each metrics request. Sampling of a suspended process picks up again
	// once it resumes.
	sampleTimeout = 2 * time.Second

	// minSamples is the minimum number of samples needed to check for leaks.
	minSamples = 60

	// leaderMetric is 1 on the leader.
	leaderMetric = "dengine_node_leader"
)

// A series holds the samples from one process in one role. Leader and follower samples are kept
// apart because a leader uses more resources.
type series struct {
	name    string
	pid     int
	samples []sample
}

// A leakDetector periodically samples every process in a cluster.
type leakDetector struct {
	done     chan struct{}
	stopOnce sync.Once
	wg       sync.WaitGroup

	mu        sync.Mutex
	allSeries []*series
}

// startLeakDetector samples in the background until stop is called.
func startLeakDetector(c *harness.Cluster, interval time.Duration) *leakDetector {
	d := &leakDetector{done: make(chan struct{})}
	for _, p := range c.All() {
		// Use a goroutine per process so that a suspended one does not block the rest.
		d.wg.Go(func() { d.sampleLoop(c, p, interval) })
	}
	return d
}

// stop stops sampling. It is safe to call more than once.
func (d *leakDetector) stop() {
	d.stopOnce.Do(func() { close(d.done) })
	d.wg.Wait()
}

func (d *leakDetector) sampleLoop(c *harness.Cluster, p *harness.Process, interval time.Duration) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	for {
		select {
		case <-ticker.C:
		case <-d.done:
			return
		}

		if !p.Running() {
			continue
		}
		pid := p.PID()
		if s, err := c.Metrics(p, sampleTimeout); err == nil && p.Running() && p.PID() == pid {
			d.addSample(p.Name, pid, s)
		}
	}
}

// addSample appends latest to the matching series, creating one if necessary.
func (d *leakDetector) addSample(name string, pid int, latest sample) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, s := range slices.Backward(d.allSeries) {
		if s.name == name && s.pid == pid && s.samples[0][leaderMetric] == latest[leaderMetric] {
			s.samples = append(s.samples, latest)
			return
		}
	}
	d.allSeries = append(d.allSeries, &series{name, pid, []sample{latest}})
}

// analyze summarises each process's longest series and notes any memory growth. If it finds leaks
// that should fail the round, it describes them in failure.
func (d *leakDetector) analyze() (summary, failure string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	var notes, tooShort, leaks []string
	for _, s := range longestPerProcess(d.allSeries) {
		if len(s.samples) < minSamples {
			tooShort = append(tooShort, s.name)
			continue
		}
		var trends []string
		for _, r := range resources() {
			trend, _ := r.trend(s.samples)
			trends = append(trends, trend)
		}
		notes = append(notes, s.name+": "+strings.Join(trends, ", "))
	}

	for _, s := range d.allSeries {
		if len(s.samples) < minSamples {
			continue
		}
		for _, r := range resources() {
			switch trend, grew := r.trend(s.samples); {
			case grew && r.failsRound:
				leaks = append(leaks, fmt.Sprintf("%s, process %d: %s", s.name, s.pid, trend))
			case grew:
				notes = append(notes, fmt.Sprintf("growing: %s, process %d: %s", s.name, s.pid, trend))
			}
		}
	}

	if len(tooShort) > 0 {
		notes = append(notes, "the longest runs were too short to judge: "+strings.Join(tooShort, ", "))
	}
	if len(leaks) > 0 {
		failure = "a process uses more and more resources: " + strings.Join(leaks, "; ")
	}
	return strings.Join(notes, "; "), failure
}

// longestPerProcess returns the longest series for each process name, in the order the processes
// were first sampled.
func longestPerProcess(allSeries []*series) []*series {
	var out []*series
	for _, s := range allSeries {
		i := slices.IndexFunc(out, func(o *series) bool { return o.name == s.name })
		switch {
		case i < 0:
			out = append(out, s)
		case len(s.samples) > len(out[i].samples):
			out[i] = s
		}
	}
	return out
}
