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
	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

// defaultKeyCounts is the default for --keys. A run with 10 million keys needs 2 GiB of memory and
// takes several minutes to load.
const defaultKeyCounts = "1000,1000000"

// singleNodeThreshold is the key count at which we switch to a single node and small values, so
// that the data fits in memory.
const singleNodeThreshold = 5_000_000

// noSnapshots disables snapshots, and adding frequentSnapshots triggers one every few seconds.
// These flags require the "faults" build tag. The long disk timeout stops the leader from stepping
// down during a slow disk write, so that such writes show up in the results.
var (
	noSnapshots       = []string{"--disk-timeout", "30s", "--snapshot-threshold", "1000000000", "--snapshot-bytes", "1024GiB"}
	frequentSnapshots = []string{"--snapshot-threshold", "64", "--snapshot-interval", "3s"}
)

// scaleSuite measures how a cluster performs with a large number of keys.
func scaleSuite(sizes []int) suite {
	var groups []group
	for _, n := range sizes {
		groups = append(groups, group{"keys", func(b *bench, t harness.T) {
			b.add(interleave(b, []int{n}, func(n int) { measureKeys(b, t, n) }))
		}})
	}
	return suite{
		name: "scale", seconds: 5, groups: groups,
		targets:  func() []benchmark.Target { return scaleTargets(sizes) },
		versions: func() (map[string]string, []string) { return nil, nil },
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

func scaleKey(name string, n int) benchmark.Key {
	return benchmark.Key{System: "dengine", Workload: fmt.Sprintf("%s, %d keys", name, n)}
}

// Names of the measurements taken at each key count.
const (
	memoryWritten         = "memory beside key and value, after they were written"
	memoryRestored        = "memory beside key and value, restored"
	writesAlone           = "writes at a steady rate"
	writesDuringSnapshots = "writes at a steady rate, snapshots beside"
	snapshotDuration      = "a snapshot, writes beside"
	restartLog            = "restart from the log to ready"
	restartSnapshot       = "restart from a snapshot to ready"
)

func measureKeys(b *bench, t harness.T, n int) {
	s := startScale(t, n)
	base := s.liveHeap(s.leader)
	s.fill(n, s.value, s.shuffledKey)
	syscall.Sync() // flush now so that writeback doesn't disturb the next measurement

	b.recordMemory(t, s, memoryWritten, s.leader, base)
	b.record(t, scaleKey(writesAlone, n), s.write(func() bool { return false }, 2*b.window.Duration))
	b.record(t, scaleKey(restartLog, n), s.restart(s.victim()))

	// Restart the cluster with snapshots enabled.
	for _, p := range s.Nodes {
		p.Kill()
	}
	for _, p := range s.Nodes {
		p.StartWith(frequentSnapshots...)
	}
	s.WaitReady()
	s.findLeader()

	b.record(t, scaleKey(writesDuringSnapshots, n), s.write(s.watchSnapshots(2), harness.WaitTimeout))
	b.record(t, scaleKey(snapshotDuration, n), durationSample(s.metric(s.leader, "dengine_node_snapshot_seconds")))

	victim := s.victim()
	harness.Eventually(t, "a snapshot of "+victim.Name, func() error {
		if s.snapshotIndex(victim) == 0 {
			return errors.New("no snapshot yet")
		}
		return nil
	})
	b.record(t, scaleKey(restartSnapshot, n), s.restart(victim))
	b.recordMemory(t, s, memoryRestored, victim, base)
}

func (b *bench) recordMemory(t harness.T, s *scaleCluster, name string, p *harness.Process, base float64) {
	perKey := (s.liveHeap(p)-base)/float64(s.keys) - float64(len(s.shuffledKey(0))+len(s.value))
	b.record(t, scaleKey(name, s.keys), benchmark.Sample{KeyBytes: perKey})
}

// durationSample returns a Sample consisting of a single duration.
func durationSample(seconds float64) benchmark.Sample {
	return benchmark.NewSample([]time.Duration{time.Duration(seconds * float64(time.Second))})
}

// A scaleCluster is a cluster that holds a large number of keys.
type scaleCluster struct {
	*dengine
	keys  int
	value string
}

func startScale(t harness.T, n int) *scaleCluster {
	t.Helper()
	s := &scaleCluster{keys: n, value: benchmark.Value}
	nodes := 3
	if n >= singleNodeThreshold {
		nodes, s.value = 1, benchmark.Value[:16]
	}
	s.dengine = &dengine{Cluster: harness.Start(t, harness.Options{NoLB: true, Faults: true, Nodes: nodes, NodeArgs: noSnapshots})}
	s.findLeader()
	return s
}

// victim returns the node to restart, preferring a follower.
func (s *scaleCluster) victim() *harness.Process {
	if s.follower != nil {
		return s.follower
	}
	return s.leader
}

// shuffledKey returns the ith key in a pseudo-random permutation of all the keys.
func (s *scaleCluster) shuffledKey(i int) string {
	const prime = 2654435761
	return fmt.Sprintf("key%08d", uint64(i)*prime%uint64(s.keys))
}

// restart kills and restarts p, and measures how long it takes to become ready.
func (s *scaleCluster) restart(p *harness.Process) benchmark.Sample {
	s.T.Helper()
	p.Kill()
	start := time.Now()
	p.Start()

	for {
		resp, err := s.Try(http.MethodGet, "http://"+p.Health+healthcheck.PathReady, "")
		if err == nil && resp.Status == http.StatusOK {
			return durationSample(time.Since(start).Seconds())
		}
		if time.Since(start) > 5*harness.WaitTimeout {
			s.T.Fatalf("%s is not ready after %v: %+v, %v", p.Name, time.Since(start), resp, err)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// scaleTargets returns the metrics to report for the scale suite. The bounds only apply at one
// million keys.
func scaleTargets(sizes []int) (out []benchmark.Target) {
	for _, n := range sizes {
		add := func(name, label string, metric benchmark.Metric, atMost float64) {
			if n != 1_000_000 {
				atMost = 0
			}
			k := scaleKey(name, n)
			out = append(out, benchmark.Target{Name: k.Workload + label, Subject: k, Metric: metric, AtMost: atMost})
		}

		add(memoryWritten, "", benchmark.KeyBytes, 150)
		add(memoryRestored, "", benchmark.KeyBytes, 150)
		add(writesAlone, ": p99.9", benchmark.P999, 0)
		add(writesAlone, ": slowest", benchmark.Max, 0)
		add(writesDuringSnapshots, ": p99.9", benchmark.P999, 0)
		add(writesDuringSnapshots, ": slowest", benchmark.Max, 50)
		add(snapshotDuration, "", benchmark.Max, 0)
		add(restartLog, "", benchmark.Max, 5000)
		add(restartSnapshot, "", benchmark.Max, 5000)
	}
	return out
}

// write sends writes at a steady rate until done returns true or limit elapses.
func (s *scaleCluster) write(done func() bool, limit time.Duration) benchmark.Sample {
	s.T.Helper()
	var total loadgen.Stats
	usage, err := procstat.New(s.pids()...).Measure(func() {
		// At this rate, a two-core machine still has enough spare CPU to take a snapshot.
		l := loadgen.Start(s.leader.HTTP, nil, loadgen.Profile{Writers: 32, Rate: 1600})
		harness.Within(limit, done)
		l.StopClients()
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
		Requests: total.Writes, PerSecond: float64(total.Writes) / usage.Elapsed.Seconds(),
		P50: ms(total.P50), P99: ms(total.P99), P999: ms(total.P999), Max: ms(total.Slowest.Latency),
	}.WithUsage(usage)
}

// watchSnapshots returns a function that reports whether the leader has completed n more snapshots.
func (s *scaleCluster) watchSnapshots(n int) func() bool {
	last, seen := s.snapshotIndex(s.leader), 0
	return func() bool {
		time.Sleep(50 * time.Millisecond) // poll slowly, since scraping metrics costs CPU
		if now := s.snapshotIndex(s.leader); now != last {
			last, seen = now, seen+1
		}
		return seen >= n
	}
}

// snapshotIndex returns the index of p's latest snapshot, or 0 if p does not respond.
func (s *scaleCluster) snapshotIndex(p *harness.Process) float64 {
	index, _ := s.Metric(p, "dengine_node_snapshot_index") // callers retry
	return index
}

// liveHeap returns the size of p's live heap. To get a current value, it generates garbage with
// large reads until two GC cycles have completed.
func (s *scaleCluster) liveHeap(p *harness.Process) float64 {
	s.T.Helper()
	const cycles = "go_gc_duration_seconds_count"
	first, start := s.metric(p, cycles), time.Now()
	for s.metric(p, cycles) < first+2 {
		if time.Since(start) > 2*harness.WaitTimeout {
			s.T.Fatalf("timed out waiting for garbage collection on %s", p.Name)
		}
		for range 20 {
			resp, err := s.Try(http.MethodGet, "http://"+p.HTTP+"/kv?limit=1000&consistency=eventual", "")
			if err != nil {
				s.T.Fatalf("listing keys on %s: %v", p.Name, err)
			}
			if resp.Status != http.StatusOK {
				s.T.Fatalf("listing keys on %s: status = %d, want 200", p.Name, resp.Status)
			}
		}
	}

	return s.metric(p, "go_gc_heap_live_bytes")
}

func (s *scaleCluster) metric(p *harness.Process, name string) float64 {
	s.T.Helper()
	v, err := s.Metric(p, name)
	if err != nil {
		s.T.Fatal(err)
	}
	return v
}
