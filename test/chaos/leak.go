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
type measure struct {
	metric string
	name   string
	unit   float64 // divisor for printed values

	// Usage counts as growing only if the median rises by more than both tolerances. relTolerance
	// is a fraction of the earlier median.
	slack, share float64
	fails        bool // if false, growth is only noted in the report
}

// resources returns the resources to monitor. Each absolute tolerance is larger than what one fault
// or client uses, but smaller than what many of them would leak.
func measures() []measure {
	const mib = 1 << 20
	return []measure{
		{metric: "go_goroutines", name: "goroutines", unit: 1, slack: 40, share: 0.1, fails: true},
		{metric: "process_open_fds", name: "open files", unit: 1, slack: 40, share: 0.1, fails: true},
		{metric: "go_gc_heap_live_bytes", name: "MiB of heap", unit: mib, slack: 8 * mib, share: 0.25},
		{metric: "process_resident_memory_bytes", name: "MiB resident", unit: mib, slack: 16 * mib, share: 0.25},
	}
}

// trend compares the medians of the middle and last thirds of samples. It returns a description
// such as "12 to 13 goroutines" and reports whether usage grew.
func (m measure) trend(samples []sample) (text string, grew bool) {
	var values []float64
	for _, l := range samples {
		values = append(values, l[m.metric])
	}

	third := len(values) / 3
	from, to := stats.Quantile(values[third:len(values)-third], 0.5), stats.Quantile(values[len(values)-third:], 0.5)
	return fmt.Sprintf("%.0f to %.0f %s", from/m.unit, to/m.unit, m.name), to-from > max(m.slack, m.share*from)
}

// A sample is a snapshot of a process's metrics.
type sample map[string]float64

const (
	sampleEvery = 500 * time.Millisecond

	// sampleTimeout limits each metrics request. Sampling of a suspended process picks up again
	// once it resumes.
	sampleTimeout = 2 * time.Second

	// minSamples is the minimum number of samples needed to check for leaks.
	minSamples = 60

	// leaderMetric is 1 on the leader.
	leads = "dengine_node_leader"
)

// A series holds the samples from one process in one role. Leader and follower samples are kept
// apart because a leader uses more resources.
type life struct {
	name    string
	pid     int
	samples []sample
}

// A leakDetector periodically samples every process in a cluster.
type leakWatch struct {
	ended chan struct{}
	end   sync.Once
	wg    sync.WaitGroup

	mu    sync.Mutex
	lives []*life
}

// startLeakDetector samples in the background until stop is called.
func watchLeaks(c *harness.Cluster, every time.Duration) *leakWatch {
	w := &leakWatch{ended: make(chan struct{})}
	for _, p := range c.All() {
		// Use a goroutine per process so that a suspended one does not block the rest.
		w.wg.Go(func() { w.follow(c, p, every) })
	}
	return w
}

// stop stops sampling. It is safe to call more than once.
func (w *leakWatch) stop() {
	w.end.Do(func() { close(w.ended) })
	w.wg.Wait()
}

func (w *leakWatch) follow(c *harness.Cluster, p *harness.Process, every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()

	for {
		select {
		case <-tick.C:
		case <-w.ended:
			return
		}

		if !p.Running() {
			continue
		}
		pid := p.PID()
		if l, err := c.Metrics(p, sampleTimeout); err == nil && p.Running() && p.PID() == pid {
			w.note(p.Name, pid, l)
		}
	}
}

// addSample appends latest to the matching series, creating one if necessary.
func (w *leakWatch) note(name string, pid int, now sample) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, l := range slices.Backward(w.lives) {
		if l.name == name && l.pid == pid && l.samples[0][leads] == now[leads] {
			l.samples = append(l.samples, now)
			return
		}
	}
	w.lives = append(w.lives, &life{name, pid, []sample{now}})
}

// analyze summarises each process's longest series and notes any memory growth. If it finds leaks
// that should fail the round, it describes them in failure.
func (w *leakWatch) judge() (summary, bad string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	var list, short, failed []string
	for _, l := range longest(w.lives) {
		if len(l.samples) < minSamples {
			short = append(short, l.name)
			continue
		}
		var trends []string
		for _, m := range measures() {
			trend, _ := m.trend(l.samples)
			trends = append(trends, trend)
		}
		list = append(list, l.name+": "+strings.Join(trends, ", "))
	}

	for _, l := range w.lives {
		if len(l.samples) < minSamples {
			continue
		}
		for _, m := range measures() {
			switch trend, grew := m.trend(l.samples); {
			case grew && m.fails:
				failed = append(failed, fmt.Sprintf("%s, process %d: %s", l.name, l.pid, trend))
			case grew:
				list = append(list, fmt.Sprintf("growing: %s, process %d: %s", l.name, l.pid, trend))
			}
		}
	}

	if len(short) > 0 {
		list = append(list, "the longest runs were too short to judge: "+strings.Join(short, ", "))
	}
	if len(failed) > 0 {
		bad = "a process uses more and more resources: " + strings.Join(failed, "; ")
	}
	return strings.Join(list, "; "), bad
}

// longestPerProcess returns the longest series for each process name, in the order the processes
// were first sampled.
func longest(lives []*life) []*life {
	var out []*life
	for _, l := range lives {
		i := slices.IndexFunc(out, func(o *life) bool { return o.name == l.name })
		switch {
		case i < 0:
			out = append(out, l)
		case len(l.samples) > len(out[i].samples):
			out[i] = l
		}
	}
	return out
}
