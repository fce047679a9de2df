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

// scaleSizes are the default numbers of keys. 10 million keys need 2 GiB of memory, and some
// minutes to be written.
const scaleSizes = "1000,1000000"

// oneNodeFrom is the number of keys from which a cluster has only one node, with short values, so
// that its memory suffices.
const oneNodeFrom = 5_000_000

// Flags of nodes that never take a snapshot, and additional flags of nodes that take a snapshot
// every few seconds. Only programs built with the tag faults have them. The long disk timeout keeps
// the leader in place while a write to the disk is slow, so that the figures include such writes.
var (
	noSnapshots   = []string{"--disk-timeout", "30s", "--snapshot-threshold", "1000000000", "--snapshot-bytes", "1024GiB"}
	manySnapshots = []string{"--snapshot-threshold", "64", "--snapshot-interval", "3s"}
)

// scalePart measures clusters with many keys.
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

// parseSizes parses numbers of keys that are separated by commas.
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

// The measurements for each number of keys.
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
	syscall.Sync() // otherwise the kernel would write these data during the next measurement
	b.recordMemory(t, s, memoryWritten, s.leader, base)
	b.record(t, scaleKey(writesAlone, n), s.write(func() bool { return false }, 2*b.window.Length))
	b.record(t, scaleKey(restartLog, n), s.restart(s.victim()))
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
			return errors.New("there is none")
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

// took returns the sample of something that was measured once.
func took(seconds float64) benchmark.Sample {
	return benchmark.NewSample([]time.Duration{time.Duration(seconds * float64(time.Second))})
}

// scaled is a cluster with many keys.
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

// victim returns the node to restart: a follower, if there is one.
func (s *scaled) victim() *harness.Process {
	if s.follower != nil {
		return s.follower
	}
	return s.leader
}

// scattered returns a key for i from 0 on. Each key occurs once, and they are not sorted.
func (s *scaled) scattered(i int) string {
	const prime = 2654435761
	return fmt.Sprintf("key%08d", uint64(i)*prime%uint64(s.keys))
}

// restart kills a node, and measures how long it takes from its next start until it is ready.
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

// scalePromises returns the figures of the part. A million keys have targets.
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

// write sends writes at a steady rate until done returns true, but not longer than limit.
func (s *scaled) write(done func() bool, limit time.Duration) benchmark.Sample {
	s.T.Helper()
	var total load.Figures
	use, err := meter.New(s.pids()...).Over(func() {
		l := load.Start(s.leader.HTTP, nil, load.Profile{Writers: 32, Rate: 1600}) // two cores have time left for a snapshot
		harness.Within(limit, done)
		l.End()
		total = l.Total()
	})
	if err == nil && total.Errors > 0 {
		err = fmt.Errorf("writes failed: %v", total.Reasons)
	}
	if err != nil {
		s.T.Fatal(err)
	}
	ms := func(d time.Duration) float64 { return d.Seconds() * 1000 }
	return benchmark.Sample{
		Requests: total.Writes, PerSecond: float64(total.Writes) / use.Took.Seconds(),
		P50: ms(total.P50), P99: ms(total.P99), Max: ms(total.Worst.Took),
	}.With(use)
}

// snapshots returns a function that reports whether the leader has completed n snapshots since this
// call.
func (s *scaled) snapshots(n int) func() bool {
	last, seen := s.snapshot(s.leader), 0
	return func() bool {
		time.Sleep(50 * time.Millisecond) // reading the metrics also takes CPU time
		if now := s.snapshot(s.leader); now != last {
			last, seen = now, seen+1
		}
		return seen >= n
	}
}

// snapshot returns the index of a node's newest snapshot, or 0 if the node does not respond.
func (s *scaled) snapshot(p *harness.Process) float64 {
	index, _ := s.Metric(p, "dengine_node_snapshot_index") // the callers ask again
	return index
}

// heap returns the size of a node's live objects. Reads of many keys create garbage until the
// garbage collector has run twice.
func (s *scaled) heap(p *harness.Process) float64 {
	s.T.Helper()
	const cycles = "go_gc_duration_seconds_count"
	first, began := s.metric(p, cycles), time.Now()
	for s.metric(p, cycles) < first+2 {
		if time.Since(began) > 2*harness.Patience {
			s.T.Fatalf("the garbage collector of %s does not run", p.Name)
		}
		for range 20 {
			if a, err := s.Try(http.MethodGet, "http://"+p.HTTP+"/kv?limit=1000&consistency=eventual", ""); err != nil || a.Status != http.StatusOK {
				s.T.Fatalf("%d, %v", a.Status, err)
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
