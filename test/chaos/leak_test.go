package chaos

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// lived returns a life whose samples at returns.
func lived(name string, samples int, at func(i int) sample) *life {
	l := &life{name: name, pid: 7}
	for i := range samples {
		l.samples = append(l.samples, at(i))
	}
	return l
}

// sampleCount returns the number of samples of a process.
func sampleCount(w *leakWatch, name string) (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.lives {
		if l.name == name {
			n += len(l.samples)
		}
	}
	return n
}

// A warm-up, a single burst and a slow drift within the tolerance are not leaks. A goroutine or a file for each event
// is a leak. Growing memory is only mentioned.
func TestTrendsAreJudged(t *testing.T) {
	t.Parallel()
	const mib = 1 << 20
	for name, c := range map[string]struct {
		l          *life
		notes, bad string
	}{
		"level": {
			lived("lb", 90, func(int) sample {
				return sample{"go_goroutines": 40, "process_open_fds": 20, "go_gc_heap_live_bytes": 5 * mib, "process_resident_memory_bytes": 30 * mib}
			}),
			"lb: 40 to 40 goroutines, 20 to 20 open files, 5 to 5 MiB of heap, 30 to 30 MiB resident", "",
		},
		"warm-up":                   {lived("n1", 90, func(i int) sample { return sample{"go_goroutines": 10 * float64(min(i, 30))} }), "300 to 300 goroutines", ""},
		"a burst":                   {lived("n1", 90, func(i int) sample { return sample{"go_goroutines": float64(40 + i/80*1000)} }), "40 to 40 goroutines", ""},
		"a drift":                   {lived("n1", 90, func(i int) sample { return sample{"go_goroutines": 40 + float64(i)/2} }), "62 to 77 goroutines", ""},
		"a goroutine each":          {lived("n1", 90, func(i int) sample { return sample{"go_goroutines": 40 + 2*float64(i)} }), "128 to 188 goroutines", "n1, process 7: 128 to 188 goroutines"},
		"a file each":               {lived("lb", 600, func(i int) sample { return sample{"process_open_fds": 20 + float64(i)/4} }), "95 to 145 open files", "lb, process 7: 95 to 145 open files"},
		"many, and a tenth more":    {lived("lb", 90, func(i int) sample { return sample{"go_goroutines": 1000 + float64(i)} }), "1044 to 1074 goroutines", ""},
		"memory":                    {lived("n1", 90, func(i int) sample { return sample{"go_gc_heap_live_bytes": float64(i) * mib} }), "growing: n1, process 7: 44 to 74 MiB of heap", ""},
		"a life too short to judge": {lived("n1", minSamples-1, func(i int) sample { return sample{"go_goroutines": 9 * float64(i)} }), "too short to judge", ""},
	} {
		notes, bad := (&leakWatch{lives: []*life{c.l}}).judge()
		if !strings.Contains(notes, c.notes) || (bad == "") != (c.bad == "") || !strings.Contains(bad, c.bad) {
			t.Errorf("%s: got %q, %q, want notes with %q and finding %q", name, notes, bad, c.notes, c.bad)
		}
	}
}

// Each run of a process is judged separately.
func TestEachRunIsJudged(t *testing.T) {
	t.Parallel()
	leaks := lived("n1", 90, func(i int) sample { return sample{"process_open_fds": 2 * float64(i)} })
	longer := lived("n1", 300, func(int) sample { return sample{"process_open_fds": 9} })
	longer.pid = 8
	notes, bad := (&leakWatch{lives: []*life{leaks, longer, lived("n1", 3, func(int) sample { return sample{"process_open_fds": 9} })}}).judge()
	if !strings.Contains(notes, "n1: 0 to 0 goroutines, 9 to 9 open files") || !strings.Contains(bad, "process 7: 88 to 148 open files") {
		t.Errorf("judge: got %q, %q, want notes on n1 and a finding of 88 to 148 open files in process 7", notes, bad)
	}
}

// The samples of a node while it led are not compared with those while it followed.
func TestLeadersAreComparedWithLeaders(t *testing.T) {
	t.Parallel()
	w := new(leakWatch)
	for i := range 90 {
		if i >= 60 {
			w.note("n1", 7, sample{"go_goroutines": 100, leads: 1})
		} else {
			w.note("n1", 7, sample{"go_goroutines": 50})
		}
	}
	if notes, bad := w.judge(); bad != "" || !strings.Contains(notes, "50 to 50 goroutines") || sampleCount(w, "n1") != 90 {
		t.Errorf("judge: got %q, %q, %d samples, want 50 to 50 goroutines, no finding and 90 samples", notes, bad, sampleCount(w, "n1"))
	}
}

// The growth of a real balancer is detected while its clients leave more and more connections open. Without that, no
// growth is reported.
func TestGrowthOfARealProcessIsDetected(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Nodes: 1})
	watch := func(each func(samples int)) (notes, bad string) {
		t.Helper()
		w := watchLeaks(c, 20*time.Millisecond)
		defer w.stop()
		harness.Eventually(t, "enough samples", func() error {
			if n := sampleCount(w, "lb"); n < minSamples {
				each(n)
				return fmt.Errorf("%d so far", n)
			}
			return nil
		})
		return w.judge()
	}
	if notes, bad := watch(func(int) {}); bad != "" || !strings.Contains(notes, "lb: ") || strings.Contains(notes, " 0 to 0 ") {
		t.Errorf("without clients: %s; %s, want notes with figures of lb and no finding", notes, bad)
	}
	opened := 0
	notes, bad := watch(func(samples int) {
		// The medians are 20 samples apart, so they differ by three times the slack, at any speed. Starting
		// halfway keeps the total below the 200 or so connections that one client gets under ulimit -n 1024.
		for ; opened < 6*(samples-minSamples/2); opened++ {
			conn, err := net.Dial("tcp", c.Front)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
		}
	})
	if !strings.Contains(bad, "lb, ") || !strings.Contains(bad, "open files") || strings.Contains(bad, "n1") {
		t.Errorf("while connections are left open: %s; %s, want a finding about the open files of lb only", notes, bad)
	}
}
