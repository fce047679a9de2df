package main

import (
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

const (
	connections   = 64
	pipelineDepth = 16 // requests in flight per connection when pipelining
	turnsPerRound = 4  // how often each build and workload is measured in a round

	largeConnections = 2 // replaces connections for large values, so that many requests finish within a window
)

// window is kept short so that all the builds see roughly the same background noise.
var window = benchmark.Window{WarmUp: 20 * time.Millisecond, Duration: 200 * time.Millisecond}

// A workload is a type of request to benchmark.
type workload struct {
	name     string
	inFlight int // requests in flight on each connection
	write    bool
	query    string

	valueBytes int // if not zero, the size of the values to write instead of benchmark.Value
}

const eventual = "?consistency=eventual"

// workloads returns the workloads to benchmark. Reads are linearizable by default and have to wait
// for other nodes. Eventual reads don't, which makes them more sensitive to HTTP server overhead.
func workloads() []workload {
	return []workload{
		{name: "GET", inFlight: 1},
		{name: "eventual GET", inFlight: 1, query: eventual},
		{name: "pipelined eventual GETs", inFlight: pipelineDepth, query: eventual},
		{name: "PUT", inFlight: 1, write: true},
		{name: "PUT of 100 kB", write: true, valueBytes: 100_000},
		{name: "PUT of 1 MB", write: true, valueBytes: 1_000_000},
	}
}

func (w workload) stream(servers []string) benchmark.Stream {
	if w.valueBytes > 0 {
		s := benchmark.Stream{Servers: servers, Connections: largeConnections, InFlight: largeConnections}
		return s.Put(strings.Repeat("x", w.valueBytes), func() string { return "large" })
	}

	s := benchmark.Stream{Servers: servers, Connections: connections, InFlight: connections * w.inFlight}
	if w.write {
		return s.Put(benchmark.Value, benchmark.RandomKey)
	}
	return s.Get(w.query)
}

// These labels identify where requests are sent and which processes are measured.
const (
	atBalancer     = "the balancer"
	atNodes        = "the nodes"
	behindBalancer = "the nodes behind the balancer"
)

// idleWorkload labels the measurement of idle connection memory.
const idleWorkload = "1000 idle connections"

// results accumulates the samples from all rounds.
type results struct {
	rounds  int
	turn    int                // not reset between rounds
	samples []*benchmark.Round // indexed by turn
}

func (res *results) record(turn int, k benchmark.Key, s benchmark.Sample) {
	for len(res.samples) <= turn {
		res.samples = append(res.samples, new(benchmark.Round))
	}
	res.samples[turn].Record(k, s.Values())
}

func key(build, workload, endpoint string) benchmark.Key {
	return benchmark.Key{System: build, Workload: workload, Endpoint: endpoint, Connections: connections}
}

// A cluster is a set of processes running one of the builds.
type cluster struct {
	*harness.Cluster
	build string
}

// A stream holds the open connections for one workload on one cluster.
type stream struct {
	*benchmark.Generator
	cluster
	workload, endpoint string
}

// startClusters starts one cluster per build.
func startClusters(t harness.T, builds []buildDir) (all []cluster) {
	t.Helper()
	for _, b := range builds {
		c := cluster{harness.Start(t, harness.Options{Programs: b.dir}), b.name}
		c.fill()
		all = append(all, c)
	}
	return all
}

// runRound starts a cluster for each build and measures them in turn.
func (res *results) runRound(t harness.T, builds []buildDir) {
	res.rounds++
	all := startClusters(t, builds)

	// Large values go last, because the snapshots that they cause would disturb the other workloads.
	firstLarge := slices.IndexFunc(workloads(), func(w workload) bool { return w.valueBytes > 0 })
	res.takeTurns(all, workloads()[:firstLarge])
	res.takeTurns(all, workloads()[firstLarge:])
}

// takeTurns measures each workload on each cluster several times.
func (res *results) takeTurns(all []cluster, group []workload) {
	var streams []stream
	for _, endpoint := range []string{atBalancer, atNodes} {
		for _, w := range group {
			for _, c := range all {
				gen := c.open(w.stream(c.servers(endpoint, w.write)))
				defer gen.Close()
				streams = append(streams, stream{gen, c, w.name, endpoint})
			}
		}
	}

	for range turnsPerRound {
		res.turn++
		for first := 0; first < len(streams); first += len(all) {
			for i := range all { // rotate the order of the builds every turn
				res.measure(streams[first+(res.turn+i)%len(all)])
			}
		}
	}
}

// fill writes benchmark.Keys and waits for them to reach every node.
func (c cluster) fill() {
	c.T.Helper()
	err := benchmark.Fill(c.Frontend, len(benchmark.Keys), benchmark.Value, func(i int) string { return benchmark.Keys[i] })
	if err != nil {
		c.T.Fatalf("%s: writing the initial keys: %v", c.build, err)
	}
	for _, p := range c.Nodes {
		c.WaitCaughtUp(p)
	}
}

// open connects s and warms it up with one batch of requests.
func (c cluster) open(s benchmark.Stream) *benchmark.Generator {
	c.T.Helper()
	gen, err := s.Open()
	if err != nil {
		c.T.Fatalf("%s: connecting the load generator: %v", c.build, err)
	}
	if err := gen.Once(); err != nil {
		c.T.Fatalf("%s: sending warm-up requests: %v", c.build, err)
	}
	return gen
}

// servers returns the addresses to send requests to. Writes that bypass the balancer go to the
// leader.
func (c cluster) servers(endpoint string, write bool) []string {
	switch {
	case endpoint == atBalancer:
		return []string{c.Frontend}
	case write:
		return []string{c.Leader().HTTP}
	}
	return addresses(c.Nodes)
}

func addresses(all []*harness.Process) (out []string) {
	for _, p := range all {
		out = append(out, p.HTTP)
	}
	return out
}

func pids(all []*harness.Process) (out []int) {
	for _, p := range all {
		out = append(out, p.PID())
	}
	return out
}

// measure records one sample for s.
func (res *results) measure(s stream) {
	sample, usage, err := window.Measure(procstat.New(append(pids(s.Nodes), s.LB.PID())...), s.Run)
	if err != nil {
		s.T.Fatalf("%s, %s at %s: %v", s.build, s.workload, s.endpoint, err)
	}

	perSecond := sample.PerSecond
	micros := func(cores float64) float64 { return 1e6 * cores / perSecond }
	balancer := usage.PerServer[len(s.Nodes)]
	nodes := micros(usage.Servers - balancer)

	// Other processes compete with the benchmark for CPU, so scale the throughput to estimate what
	// a quiet machine would achieve.
	available := 1 - usage.Others/float64(runtime.NumCPU()) - usage.Stolen/100
	sample = benchmark.Sample{PerSecond: perSecond / available, CPUMicros: nodes}
	if s.endpoint == atBalancer {
		sample.CPUMicros = micros(balancer)
		res.record(res.turn, key(s.build, s.workload, behindBalancer), benchmark.Sample{CPUMicros: nodes})
	}
	res.record(res.turn, key(s.build, s.workload, s.endpoint), sample)
}

// measureIdle measures the resident memory that idle keep-alive connections use in the balancer and
// the nodes.
func (res *results) measureIdle(t harness.T, builds []buildDir) {
	// Make the servers collect aggressively so that garbage doesn't inflate the result. They
	// inherit our environment.
	const envVar = "GOGC"
	if err := os.Setenv(envVar, "10"); err != nil {
		t.Fatal(err)
	}
	all := startClusters(t, builds)
	if err := os.Unsetenv(envVar); err != nil {
		t.Fatal(err)
	}

	for _, c := range all {
		res.measureIdleAt(c, atBalancer, c.LB)
		res.measureIdleAt(c, atNodes, c.Nodes...)
	}
}

// measureIdleAt opens connections to servers and records how much their memory grows. It sends
// several requests on each connection, since a server may treat the first few differently.
func (res *results) measureIdleAt(c cluster, endpoint string, servers ...*harness.Process) {
	// Take the baseline with some connections already open, to exclude one-time allocations.
	const requests, batch, baselineConns, maxConns = 5, 100, 500, 3000

	var before int
	for n := 0; ; n += batch {
		if n == baselineConns || n == maxConns {
			rss, err := procstat.Resident(pids(servers)...)
			if err != nil {
				c.T.Fatal(err)
			}
			if n == maxConns {
				mibPer1000 := float64(rss-before) / (1 << 20) * 1000 / (maxConns - baselineConns)
				res.record(res.rounds, key(c.build, idleWorkload, endpoint), benchmark.Sample{RSS: mibPer1000})
				return
			}
			before = rss
		}

		gen := c.open(benchmark.Stream{Servers: addresses(servers), Connections: batch, InFlight: batch}.Get(eventual))
		defer gen.Close()
		for range requests - 1 {
			if err := gen.Once(); err != nil {
				c.T.Fatalf("%s: sending reads: %v", c.build, err)
			}
		}
	}
}
