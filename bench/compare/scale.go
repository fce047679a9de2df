package main

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/load"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/meter"
)

// defaultKeyCounts is the default for --keys. A run with 10 million keys needs 2 GiB of memory and
// takes several minutes to load.
const scaleSizes = "1000,1000000"

// singleNodeThreshold is the key count at which we switch to a single node and small values, so
// that the data fits in memory.
const oneNodeFrom = 5_000_000

// noSnapshots disables snapshots, and adding frequentSnapshots triggers one every few seconds.
// These flags require the "faults" build tag. The long disk timeout stops the leader from stepping
// down during a slow disk write, so that such writes show up in the results.
var (
	noSnapshots   = []string{"--disk-timeout", "30s", "--snapshot-threshold", "1000000000", "--snapshot-bytes", "1024GiB"}
	manySnapshots = []string{"--snapshot-threshold", "64", "--snapshot-interval", "3s"}
)

// scaleSuite measures how a cluster performs with a large number of keys.
func scalePart(sizes []int) part {
	var groups []group
	for _, n := range sizes {
		groups = append(groups, group{"keys", func(b *bench, t harness.T) { measureKeys(b, t, n) }})
	}
	return part{
		name: "scale", seconds: 5, groups: groups,
		promises: func() []benchmark.Promise { return scalePromises(sizes) },
		look:     func() (map[string]string, []string) { return nil, nil },
		tables:   func(r benchmark.Result) string { return benchmark.VerdictTable("figure (target)", r.Ratios) },
	}
}

// parseSizes parses a comma-separated list of key counts.
func parseSizes(list string) (out []int, err error) {
	for word := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 1 || n > 100_000_000 {
			return nil, fmt.Errorf("--keys %q: must be numbers from 1 to 100000000, separated by commas", list)
		}
		out = append(out, n)
	}
	return out, nil
}

func scaleKey(what string, n int) benchmark.Key {
	return benchmark.Key{System: "dengine", What: fmt.Sprintf("%s, %d keys", what, n)}
}

// Names of the measurements taken at each key count.
const (
	memoryWritten     = "memory beside key and value, after they were written"
	memoryRestored    = "memory beside key and value, restored"
	writesAlone       = "writes at a steady rate"
	writesInSnapshots = "writes at a steady rate, snapshots beside"
	snapshotTook      = "a snapshot, writes beside"
	restartLog        = "restart from the log to ready"
	restartSnapshot   = "restart from a snapshot to ready"
)

func measureKeys(b *bench, t harness.T, n int) {
	s := startScale(t, n)
	base := s.heap(s.leader)
	s.fill(n, s.value, s.scattered)
	syscall.Sync() // flush now so that writeback doesn't disturb the next measurement

	b.recordMemory(t, s, memoryWritten, s.leader, base)
	b.record(t, scaleKey(writesAlone, n), s.write(func() bool { return false }, 2*b.window.Length))
	b.record(t, scaleKey(restartLog, n), s.restart(s.victim()))

	// Restart the cluster with snapshots enabled.
	for _, p := range s.Nodes {
		p.Kill()
	}
	for _, p := range s.Nodes {
		p.StartWith(manySnapshots...)
	}
	s.WaitReady()
	s.findLeader()

	b.record(t, scaleKey(writesInSnapshots, n), s.write(s.snapshots(2), harness.Patience))
	b.record(t, scaleKey(snapshotTook, n), took(s.metric(s.leader, "dengine_node_snapshot_seconds")))

	victim := s.victim()
	harness.Eventually(t, "a snapshot of "+victim.Name, func() error {
		if s.snapshot(victim) == 0 {
			return errors.New("no snapshot yet")
		}
		return nil
	})
	b.record(t, scaleKey(restartSnapshot, n), s.restart(victim))
	b.recordMemory(t, s, memoryRestored, victim, base)
}

func (b *bench) recordMemory(t harness.T, s *scaled, what string, p *harness.Process, base float64) {
	perKey := (s.heap(p)-base)/float64(s.keys) - float64(len(s.scattered(0))+len(s.value))
	b.record(t, scaleKey(what, s.keys), benchmark.Sample{KeyBytes: perKey})
}

// durationSample returns a Sample consisting of a single duration.
func took(seconds float64) benchmark.Sample {
	return benchmark.NewSample([]time.Duration{time.Duration(seconds * float64(time.Second))})
}

// A scaleCluster is a cluster that holds a large number of keys.
type scaled struct {
	*dengine
	keys  int
	value string
}

func startScale(t harness.T, n int) *scaled {
	t.Helper()
	s := &scaled{keys: n, value: benchmark.Value}
	nodes := 3
	if n >= oneNodeFrom {
		nodes, s.value = 1, benchmark.Value[:16]
	}
	s.dengine = &dengine{Cluster: harness.Start(t, harness.Options{NoLB: true, Faults: true, Nodes: nodes, NodeArgs: noSnapshots})}
	s.findLeader()
	return s
}

// victim returns the node to restart, preferring a follower.
func (s *scaled) victim() *harness.Process {
	if s.follower != nil {
		return s.follower
	}
	return s.leader
}

// shuffledKey returns the ith key in a pseudo-random permutation of all the keys.
func (s *scaled) scattered(i int) string {
	const prime = 2654435761
	return fmt.Sprintf("key%08d", uint64(i)*prime%uint64(s.keys))
}

// restart kills and restarts p, and measures how long it takes to become ready.
func (s *scaled) restart(p *harness.Process) benchmark.Sample {
	s.T.Helper()
	p.Kill()
	began := time.Now()
	p.Start()

	for {
		a, err := s.Try(http.MethodGet, "http://"+p.Health+healthcheck.PathReady, "")
		if err == nil && a.Status == http.StatusOK {
			return took(time.Since(began).Seconds())
		}
		if time.Since(began) > 5*harness.Patience {
			s.T.Fatalf("%s is not ready after %v: %+v, %v", p.Name, time.Since(began), a, err)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// scaleTargets returns the metrics to report for the scale suite. The bounds only apply at one
// million keys.
func scalePromises(sizes []int) (out []benchmark.Promise) {
	for _, n := range sizes {
		add := func(what string, f benchmark.Figure, atMost float64) {
			if n != 1_000_000 {
				atMost = 0
			}
			k := scaleKey(what, n)
			out = append(out, benchmark.Promise{What: k.What, Of: k, Figure: f, AtMost: atMost})
		}

		add(memoryWritten, benchmark.KeyBytes, 150)
		add(memoryRestored, benchmark.KeyBytes, 150)
		add(writesAlone, benchmark.Max, 0)
		add(writesInSnapshots, benchmark.Max, 50)
		add(snapshotTook, benchmark.Max, 0)
		add(restartLog, benchmark.Max, 5000)
		add(restartSnapshot, benchmark.Max, 5000)
	}
	return out
}

// write sends writes at a steady rate until done returns true or limit elapses.
func (s *scaled) write(done func() bool, limit time.Duration) benchmark.Sample {
	s.T.Helper()
	var total load.Figures
	use, err := meter.New(s.pids()...).Over(func() {
		// At this rate, a two-core machine still has enough spare CPU to take a snapshot.
		l := load.Start(s.leader.HTTP, nil, load.Profile{Writers: 32, Rate: 1600})
		harness.Within(limit, done)
		l.End()
		total = l.Total()
	})
	if err != nil {
		s.T.Fatal(err)
	}
	if total.Errors > 0 {
		s.T.Fatalf("writes failed: %v", total.Reasons)
	}

	ms := func(d time.Duration) float64 { return d.Seconds() * 1000 }
	return benchmark.Sample{
		Requests: total.Writes, PerSecond: float64(total.Writes) / use.Took.Seconds(),
		P50: ms(total.P50), P99: ms(total.P99), Max: ms(total.Worst.Took),
	}.With(use)
}

// watchSnapshots returns a function that reports whether the leader has completed n more snapshots.
func (s *scaled) snapshots(n int) func() bool {
	last, seen := s.snapshot(s.leader), 0
	return func() bool {
		time.Sleep(50 * time.Millisecond) // poll slowly, since scraping metrics costs CPU
		if now := s.snapshot(s.leader); now != last {
			last, seen = now, seen+1
		}
		return seen >= n
	}
}

// snapshotIndex returns the index of p's latest snapshot, or 0 if p does not respond.
func (s *scaled) snapshot(p *harness.Process) float64 {
	index, _ := s.Metric(p, "dengine_node_snapshot_index") // callers retry
	return index
}

// liveHeap returns the size of p's live heap. To get a current value, it generates garbage with
// large reads until two GC cycles have completed.
func (s *scaled) heap(p *harness.Process) float64 {
	s.T.Helper()
	const cycles = "go_gc_duration_seconds_count"
	first, began := s.metric(p, cycles), time.Now()
	for s.metric(p, cycles) < first+2 {
		if time.Since(began) > 2*harness.Patience {
			s.T.Fatalf("timed out waiting for garbage collection on %s", p.Name)
		}
		for range 20 {
			a, err := s.Try(http.MethodGet, "http://"+p.HTTP+"/kv?limit=1000&consistency=eventual", "")
			if err != nil {
				s.T.Fatalf("listing keys on %s: %v", p.Name, err)
			}
			if a.Status != http.StatusOK {
				s.T.Fatalf("listing keys on %s: status = %d, want 200", p.Name, a.Status)
			}
		}
	}

	return s.metric(p, "go_gc_heap_live_bytes")
}

func (s *scaled) metric(p *harness.Process, name string) float64 {
	s.T.Helper()
	v, err := s.Metric(p, name)
	if err != nil {
		s.T.Fatal(err)
	}
	return v
}
