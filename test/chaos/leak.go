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

// A process without a leak uses as many resources after an hour as after a minute. So the metrics of each process are
// sampled during a round. The median of the last third of its samples is compared with that of the middle third; the
// first third is the warm-up. A process that is restarted is judged anew.

// measure is a resource that a process uses.
type measure struct {
	metric string
	name   string
	unit   float64 // the unit of the printed numbers
	// The resource has grown if the later median exceeds the earlier one by more than slack, and by more than the
	// fraction share.
	slack, share float64
	fails        bool // if it has grown, the round has failed; otherwise, the report only mentions it
}

// measures returns the resources and their tolerances. The slack is more than one fault or one client uses, and less
// than what many of them would leave behind.
func measures() []measure {
	const mib = 1 << 20
	return []measure{
		{metric: "go_goroutines", name: "goroutines", unit: 1, slack: 40, share: 0.1, fails: true},
		{metric: "process_open_fds", name: "open files", unit: 1, slack: 40, share: 0.1, fails: true},
		{metric: "go_gc_heap_live_bytes", name: "MiB of heap", unit: mib, slack: 8 * mib, share: 0.25},
		{metric: "process_resident_memory_bytes", name: "MiB resident", unit: mib, slack: 16 * mib, share: 0.25},
	}
}

// trend returns text such as "12 to 13 goroutines", with the medians of the middle and the last third of the samples,
// and whether the resource has grown.
func (m measure) trend(samples []sample) (text string, grew bool) {
	var values []float64
	for _, l := range samples {
		values = append(values, l[m.metric])
	}
	third := len(values) / 3
	from, to := stats.Quantile(values[third:len(values)-third], 0.5), stats.Quantile(values[len(values)-third:], 0.5)
	return fmt.Sprintf("%.0f to %.0f %s", from/m.unit, to/m.unit, m.name), to-from > max(m.slack, m.share*from)
}

// sample has the metrics of a process at one moment.
type sample map[string]float64

const (
	sampleEvery = 500 * time.Millisecond
	// sampleTimeout is the time limit for one sample. A stopped process is sampled again when it continues.
	sampleTimeout = 2 * time.Second
	// minSamples is the number of samples needed to judge a process.
	minSamples = 60
	// leads is a metric whose value is 1 on the leader.
	leads = "dengine_node_leader"
)

// life is a part of one run of a process in which it always led, or never led: a leader uses more resources than a
// follower.
type life struct {
	name    string
	pid     int
	samples []sample
}

// leakWatch samples all processes of a cluster until it is stopped.
type leakWatch struct {
	ended chan struct{}
	end   sync.Once
	wg    sync.WaitGroup

	mu    sync.Mutex
	lives []*life
}

// watchLeaks starts to sample. stop ends it.
func watchLeaks(c *harness.Cluster, every time.Duration) *leakWatch {
	w := &leakWatch{ended: make(chan struct{})}
	for _, p := range c.All() {
		w.wg.Go(func() { w.follow(c, p, every) }) // one goroutine for each process: a stopped process does not delay the others
	}
	return w
}

// stop stops the sampling. It may be called again.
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

// note adds a sample to the life that it belongs to.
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

// judge returns notes on the resources of each process during its longest life, and on each resource that has grown.
// bad lists the growth that makes a round fail; it is empty if there is none.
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

// longest returns the longest life of each process, in the order of their first samples.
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
