package main

import (
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/meter"
)

// The kinds of backend that the proxies are tested with.
const (
	plainServers = "three plain servers"
	threeNodes   = "three nodes"
)

// proxyConnections lists the connection counts to measure. Each connection has one request in
// flight.
var proxyConnections = []int{1, 16, 64, 256, 1024}

// A workload describes a request to send repeatedly, and the backends that serve it.
type workload struct {
	group   string
	what    string
	servers string
	method  string
	path    string
	body    string
	minBody int // minimum response body size, in bytes
	tls     bool
}

func workloads() []workload {
	return []workload{
		{
			group: "get-16", what: "GET 16 B", servers: plainServers,
			method: http.MethodGet, path: plainPath, minBody: 16,
		},
		{
			group: "https", what: "GET 16 B over HTTPS", servers: plainServers, tls: true,
			method: http.MethodGet, path: plainPath, minBody: 16,
		},
		{
			group: "node-get", what: "GET a key", servers: threeNodes,
			method: http.MethodGet, path: "/kv/" + benchmark.Keys[0], minBody: len(benchmark.Value),
		},
		{
			group: "node-put", what: "PUT 256 B", servers: threeNodes,
			method: http.MethodPut, path: "/kv/" + benchmark.Keys[0], body: benchmark.Value,
		},
		{
			group: "node-get-tls", what: "GET a key, TLS on both sides", servers: threeNodes, tls: true,
			method: http.MethodGet, path: "/kv/" + benchmark.Keys[0], minBody: len(benchmark.Value),
		},
		{
			group: "node-put-tls", what: "PUT 256 B, TLS on both sides", servers: threeNodes, tls: true,
			method: http.MethodPut, path: "/kv/" + benchmark.Keys[0], body: benchmark.Value,
		},
	}
}

func (w workload) key(system string, n int) benchmark.Key {
	return benchmark.Key{System: system, What: w.what, At: w.servers, Connections: n}
}

// request returns the raw HTTP request to send to addr.
func (w workload) request(addr string) string {
	head := w.method + " " + w.path + " HTTP/1.1\r\nHost: " + addr + "\r\n"
	if w.method != http.MethodGet {
		head += fmt.Sprintf("Content-Length: %d\r\n", len(w.body))
	}
	return head + "\r\n" + w.body
}

// connections returns the connection counts to measure for w.
func (w workload) connections() []int {
	if w.tls {
		return []int{64, 256}
	}
	return proxyConnections
}

// stream returns a load with one request in flight on each connection.
func (w workload) stream(addr string, connections int) benchmark.Stream {
	request := w.request(addr)
	return benchmark.Stream{
		Servers: []string{addr}, Connections: connections, InFlight: connections, MinBody: w.minBody,
		Next: func(_ string, out []byte) []byte { return append(out, request...) },
	}
}

// proxyPart compares the balancer with other proxies.
func proxyPart() part {
	p := part{name: "proxy", seconds: 2, promises: proxyPromises, look: lookForProxies, tables: proxyTables, chart: proxyChart}
	for _, w := range workloads() {
		p.groups = append(p.groups, group{w.group, func(b *bench, t harness.T) { compareProxies(b, t, w) }})
	}
	return p
}

// proxyVersions returns the versions of the installed proxies and lists any that are missing.
func lookForProxies() (versions map[string]string, absent []string) {
	versions = map[string]string{}
	for _, r := range rivals() {
		v, err := harness.Version(r.name, r.version...)
		if err != nil {
			absent = append(absent, err.Error())
			continue
		}
		versions[r.name] = v
	}
	return versions, absent
}

// noProxy labels the baseline in which requests go straight to a backend. It shows the limits of
// the load generator and the machine.
const noProxy = "no proxy"

// defaultConnections is the connection count at which every proxy is measured. To keep the suite
// under 15 minutes, the other counts only cover dengine-lb and HAProxy.
const usualConnections = 64

// compareProxies measures w through every installed proxy. The proxies run back to back for each
// connection count, and their order is rotated every round.
func compareProxies(b *bench, t harness.T, w workload) {
	t.Helper()
	s, servers := w.start(t)
	var all []running
	for _, p := range w.proxies() {
		if path, err := p.path(t); err == nil { // missing proxies have already been reported
			r := p.start(t, path, s)
			harness.Eventually(t, "correct responses from "+p.name, func() error { return w.try(r.addr) })
			all = append(all, r)
		}
	}

	direct := running{proxy: proxy{name: noProxy}, addr: s.Backends[0].HTTP}
	if s.Leader != "" {
		direct.addr = s.Leader
	}

	for _, n := range w.connections() {
		turn := rotated(all, b.round)
		if n != usualConnections {
			turn = slices.DeleteFunc(turn, func(r running) bool { return r.name != ours && r.name != haproxy })
		} else if !w.tls {
			turn = append(turn, direct)
		}
		for _, r := range turn {
			b.measureProxy(t, r, servers, w, n)
		}
	}
}

// probe checks that the proxy at addr works. Without TLS, it sends enough requests to reach every
// backend.
func (w workload) try(addr string) error {
	if w.tls {
		c, err := w.dialTLS(addr)
		if err != nil {
			return err
		}
		defer c.Close()
		return c.roundTrip()
	}

	for range 6 {
		if err := w.stream(addr, 1).Once(); err != nil {
			return err
		}
	}
	return nil
}

// rotated returns the proxies in the order to use for the given round.
func rotated(all []running, round int) []running {
	if len(all) == 0 {
		return nil
	}
	k := round % len(all)
	return slices.Concat(all[k:], all[:k])
}

// open opens n connections to a proxy.
func (w workload) open(t harness.T, r running, n int) request {
	t.Helper()
	if w.tls {
		return w.openTLS(t, w.key(r.name, n), r.addr, n)
	}
	return open(t, w.key(r.name, n), w.stream(r.addr, n))
}

// measureProxy records a proxy's throughput, latency, CPU time and memory usage.
func (b *bench) measureProxy(t harness.T, r running, servers []int, w workload, n int) {
	t.Helper()
	load := w.open(t, r, n)
	defer load.close()

	s, use, err := b.window.Measure(meter.New(slices.Concat(r.pids, servers)...), load.Load)
	rss, failed := meter.Resident(r.pids...) // must be read while the connections are still open
	if err := errors.Join(err, failed); err != nil {
		b.fail(t, load.Key, err)
		return
	}

	for i := range r.pids {
		s.CPUMicros += 1e6 * use.Each[i] / s.PerSecond
	}
	s.RSS = float64(rss) / (1 << 20)
	b.record(t, load.Key, s)
}

// start starts the workload's backends and returns their addresses and PIDs.
func (w workload) start(t harness.T) (s site, pids []int) {
	t.Helper()
	if w.servers == threeNodes {
		d := startDengine(t, harness.Options{NoLB: true, TLS: w.tls})
		for _, p := range d.Nodes {
			s.Backends = append(s.Backends, server{p.Name, p.HTTP, p.Health})
		}
		s.Leader = d.leader.HTTP
		if w.tls {
			s.Certs = issueCertificate(t, d.Certs)
		}
		return s, d.pids()
	}

	for i, addr := range harness.FreePorts(t, 3) {
		p := harness.Foreign(t, t.TempDir(), executable(t), []string{plainCommand, "--listen", addr})
		p.Name = fmt.Sprintf("s%d", i+1)
		harness.AwaitPort(t, p.Name, addr)
		s.Backends = append(s.Backends, server{p.Name, addr, addr})
		pids = append(pids, p.PID())
	}
	if w.tls {
		s.Certs = issueCertificate(t, t.TempDir())
	}
	return s, pids
}

// A minRatio is a lower bound on the balancer's throughput relative to another proxy.
type target struct {
	group       string
	rival       string
	connections int
	atLeast     float64
}

func targets() (out []target) {
	add := func(group, rival string, atLeast float64, connections ...int) {
		for _, n := range connections {
			out = append(out, target{group, rival, n, atLeast})
		}
	}

	for _, group := range []string{"node-get", "node-put"} {
		add(group, haproxy, 0.9, 1, 16)
		add(group, haproxy, 1.1, 64, 256, 1024)
		add(group+"-tls", haproxy, 1, 64, 256)
	}
	add("get-16", haproxy, 0.7, 16, 64, 256, 1024)
	add("get-16", caddy, 2, usualConnections)
	return out
}

// ratio returns a Target, with no bounds set, that compares the balancer with another proxy on one
// metric.
func (w workload) ratio(r proxy, f benchmark.Figure, n int) benchmark.Promise {
	return benchmark.Promise{
		What: fmt.Sprintf("%s from %s: %s, %s / %s", w.what, w.servers, f, ours, r.people),
		Of:   w.key(ours, n), To: w.key(r.name, n), Figure: f,
	}
}

// proxyTargets returns the ratios to report for the proxy suite.
func proxyPromises() (out []benchmark.Promise) {
	limits := targets()
	for _, w := range workloads() {
		for _, r := range rivals() {
			for _, n := range proxyConnections {
				rate := w.ratio(r, benchmark.PerSecond, n)
				for _, l := range limits {
					if l.group == w.group && l.rival == r.name && l.connections == n {
						rate.AtLeast = l.atLeast
					}
				}
				out = append(out, rate, w.ratio(r, benchmark.CPUMicros, n))
			}
		}
	}
	return out
}

// proxyTables renders the throughput ratios, followed by each proxy's results at
// defaultConnections.
func proxyTables(r benchmark.Result) string {
	var ratios []benchmark.Verdict
	for _, rival := range rivals() {
		for _, w := range workloads() {
			what := w.ratio(rival, benchmark.PerSecond, 0).What
			for _, v := range r.Ratios {
				if v.What == what {
					v.What = rival.people + ", " + w.group
					ratios = append(ratios, v)
				}
			}
		}
	}

	var speeds, costs []benchmark.Cell
	for _, w := range workloads() {
		for _, p := range w.proxies() {
			row := findRow(r, w.key(p.name, usualConnections))
			if row == nil {
				continue
			}
			cost := fmt.Sprintf("%.0f (%.0f)", row.CPUMicros, row.RSS)
			speeds = append(speeds, benchmark.Cell{Row: w.group, Column: p.name, Text: row.Speed()})
			costs = append(costs, benchmark.Cell{Row: w.group, Column: p.name, Text: cost})
		}
	}

	return benchmark.VerdictTable("requests/s of dengine-lb / other proxy (target)", ratios) +
		fmt.Sprintf("\nWith %d clients:\n\n", usualConnections) +
		benchmark.CrossTable(benchmark.SpeedHeading, speeds) + "\n" +
		benchmark.CrossTable("µs of CPU per request (MiB of memory)", costs)
}
