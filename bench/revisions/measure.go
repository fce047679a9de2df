package main

import (
	"os"
	"runtime"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/meter"
)

const (
	connections = 64
	pipelined   = 16 // pipelined requests in flight on each connection
	turns       = 4  // measurements of each build in a round, for every kind of request
)

// window is short, so that the noise of the machine hardly changes between the builds.
var window = benchmark.Window{WarmUp: 20 * time.Millisecond, Length: 200 * time.Millisecond}

// workload is a kind of request.
type workload struct {
	name     string
	inFlight int // requests in flight on each connection
	write    bool
	query    string
}

const eventual = "?consistency=eventual"

// workloads returns all kinds of requests. By default, reads are linearizable, and wait for other
// nodes. Eventual reads do not wait, so that the HTTP servers have a larger part in their time.
func workloads() []workload {
	return []workload{
		{name: "GET", inFlight: 1},
		{name: "eventual GET", inFlight: 1, query: eventual},
		{name: "pipelined eventual GETs", inFlight: pipelined, query: eventual},
		{name: "PUT", inFlight: 1, write: true},
	}
}

func (w workload) stream(servers []string) benchmark.Stream {
	s := benchmark.Stream{Servers: servers, Connections: connections, InFlight: connections * w.inFlight}
	if w.write {
		return s.Put(benchmark.Value, benchmark.RandomKey)
	}
	return s.Get(w.query)
}

// Where requests are sent, and which processes a figure is about.
const (
	atBalancer     = "the balancer"
	atNodes        = "the nodes"
	behindBalancer = "the nodes behind the balancer"
)

// idle is the name of the measurement of idle connections.
const idle = "1000 idle connections"

// figures has the results of all rounds.
type figures struct {
	rounds int
	turn   int // counted over all rounds
	book   benchmark.Book
}

func key(build, what, at string) benchmark.Key {
	return benchmark.Key{System: build, What: what, At: at, Connections: connections}
}

// cluster is a running build.
type cluster struct {
	*harness.Cluster
	build string
}

// stream has open connections for one kind of request.
type stream struct {
	*benchmark.OpenStream
	cluster
	what, at string
}

// start runs a cluster of each build.
func start(t harness.T, builds []program) (all []cluster) {
	t.Helper()
	for _, b := range builds {
		c := cluster{harness.Start(t, harness.Options{Programs: b.dir}), b.name}
		c.fill()
		all = append(all, c)
	}
	return all
}

// round starts all builds, and measures them in turn.
func (f *figures) round(t harness.T, builds []program) {
	f.rounds++
	all := start(t, builds)
	var streams []stream
	for _, at := range []string{atBalancer, atNodes} {
		for _, w := range workloads() {
			for _, c := range all {
				o := c.open(w.stream(c.servers(at, w.write)))
				defer o.Close()
				streams = append(streams, stream{o, c, w.name, at})
			}
		}
	}
	for range turns {
		f.turn++
		for first := 0; first < len(streams); first += len(all) {
			for i := range all { // another build begins in each turn
				f.sample(streams[first+(f.turn+i)%len(all)])
			}
		}
	}
}

// fill writes all keys, and waits until all nodes have them.
func (c cluster) fill() {
	c.T.Helper()
	if err := benchmark.Fill(c.Front, len(benchmark.Keys), benchmark.Value, func(i int) string { return benchmark.Keys[i] }); err != nil {
		c.T.Fatalf("%s: %v", c.build, err)
	}
	for _, p := range c.Nodes {
		c.WaitCaughtUp(p)
	}
}

// open connects to servers, and waits for a response to each of the first requests in flight.
func (c cluster) open(s benchmark.Stream) *benchmark.OpenStream {
	c.T.Helper()
	o, err := s.Open()
	if err == nil {
		err = o.Once()
	}
	if err != nil {
		c.T.Fatalf("%s: %v", c.build, err)
	}
	return o
}

// servers returns the addresses for requests. Without the balancer, writes go to the leader.
func (c cluster) servers(at string, write bool) []string {
	switch {
	case at == atBalancer:
		return []string{c.Front}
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

// sample measures one kind of request to one build.
func (f *figures) sample(s stream) {
	found, use, err := window.Measure(meter.New(append(pids(s.Nodes), s.LB.PID())...), s.Run)
	if err != nil {
		s.T.Fatalf("%s, %s at %s: %v", s.build, s.what, s.at, err)
	}
	perSecond := found.PerSecond
	micros := func(cores float64) float64 { return 1e6 * cores / perSecond }
	balancer := use.Each[len(s.Nodes)]
	nodes := micros(use.Servers - balancer)
	// Other programs take time from the load and from the servers. The figure is an estimate for a
	// machine without other programs.
	available := 1 - use.Others/float64(runtime.NumCPU()) - use.Stolen/100
	found = benchmark.Sample{PerSecond: perSecond / available, CPUMicros: nodes}
	if s.at == atBalancer {
		found.CPUMicros = micros(balancer)
		f.book.Record(f.turn, key(s.build, s.what, behindBalancer), benchmark.Sample{CPUMicros: nodes})
	}
	f.book.Record(f.turn, key(s.build, s.what, s.at), found)
}

// idle measures how much resident memory the balancer and the nodes need for idle keep-alive
// connections.
func (f *figures) idle(t harness.T, builds []program) {
	const setting = "GOGC"                           // the environment of this process is that of the programs
	if err := os.Setenv(setting, "10"); err != nil { // so that there is little garbage in the memory
		t.Fatal(err)
	}
	all := start(t, builds)
	if err := os.Unsetenv(setting); err != nil {
		t.Fatal(err)
	}
	for _, c := range all {
		f.idleAt(c, atBalancer, c.LB)
		f.idleAt(c, atNodes, c.Nodes...)
	}
}

// idleAt opens connections to processes. Each connection has some requests, because a server may
// treat the first ones in another way.
func (f *figures) idleAt(c cluster, at string, servers ...*harness.Process) {
	const requests, batch, first, most = 5, 100, 500, 3000 // the first connections also cause growth that does not depend on their number
	var before int
	for n := 0; ; n += batch {
		if n == first || n == most {
			rss, err := meter.Resident(pids(servers)...)
			if err != nil {
				c.T.Fatal(err)
			}
			if n == most {
				f.book.Record(f.rounds, key(c.build, idle, at), benchmark.Sample{RSS: float64(rss-before) / (1 << 20) * 1000 / (most - first)})
				return
			}
			before = rss
		}
		o := c.open(benchmark.Stream{Servers: addresses(servers), Connections: batch, InFlight: batch}.Get(eventual))
		defer o.Close()
		for range requests - 1 {
			if err := o.Once(); err != nil {
				c.T.Fatalf("%s: %v", c.build, err)
			}
		}
	}
}
