package main

import (
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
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
	name    string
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
			group: "get-16", name: "GET 16 B", servers: plainServers,
			method: http.MethodGet, path: plainPath, minBody: 16,
		},
		{
			group: "https", name: "GET 16 B over HTTPS", servers: plainServers, tls: true,
			method: http.MethodGet, path: plainPath, minBody: 16,
		},
		{
			group: "node-get", name: "GET a key", servers: threeNodes,
			method: http.MethodGet, path: "/kv/" + benchmark.Keys[0], minBody: len(benchmark.Value),
		},
		{
			group: "node-put", name: "PUT 256 B", servers: threeNodes,
			method: http.MethodPut, path: "/kv/" + benchmark.Keys[0], body: benchmark.Value,
		},
		{
			group: "node-get-tls", name: "GET a key, TLS on both sides", servers: threeNodes, tls: true,
			method: http.MethodGet, path: "/kv/" + benchmark.Keys[0], minBody: len(benchmark.Value),
		},
		{
			group: "node-put-tls", name: "PUT 256 B, TLS on both sides", servers: threeNodes, tls: true,
			method: http.MethodPut, path: "/kv/" + benchmark.Keys[0], body: benchmark.Value,
		},
	}
}

func (w workload) key(system string, n int) benchmark.Key {
	return benchmark.Key{System: system, Workload: w.name, Endpoint: w.servers, Connections: n}
}

// request returns the raw HTTP request to send to addr.
func (w workload) request(addr string) string {
	header := w.method + " " + w.path + " HTTP/1.1\r\nHost: " + addr + "\r\n"
	if w.method != http.MethodGet {
		header += fmt.Sprintf("Content-Length: %d\r\n", len(w.body))
	}
	return header + "\r\n" + w.body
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

// proxySuite compares the balancer with other proxies.
func proxySuite() suite {
	s := suite{name: "proxy", seconds: 1, versions: proxyVersions}
	s.targets = func() []benchmark.Target { return slices.Concat(proxyTargets(), relayTargets(), idleTargets()) }
	for _, w := range workloads() {
		s.groups = append(s.groups, group{w.group, func(b *bench, t harness.T) { compareProxies(b, t, w) }})
	}
	for _, w := range relayWorkloads() {
		s.groups = append(s.groups, group{w.group, w.compare})
	}
	s.groups = append(s.groups, group{"idle", compareIdleMemory})
	return s
}

// proxyVersions returns the versions of the installed proxies and lists any that are missing.
func proxyVersions() (versions map[string]string, missing []string) {
	versions = map[string]string{}
	for _, r := range competitors() {
		v, err := harness.Version(r.name, r.versionArgs...)
		if err != nil {
			missing = append(missing, err.Error())
			continue
		}
		versions[r.name] = v
	}

	v, err := harness.Version(redisServer, "--version")
	if err != nil {
		return versions, append(missing, err.Error())
	}
	versions[redisServer] = v
	return versions, missing
}

// noProxy labels the baseline in which requests go straight to a backend. It shows the limits of
// the load generator and the machine.
const noProxy = "no proxy"

// defaultConnections is the connection count at which every proxy is measured. To save time,
// the other counts only cover dengine-lb and HAProxy.
const defaultConnections = 64

// compareProxies measures w through every installed proxy. The proxies run back to back for each
// connection count.
func compareProxies(b *bench, t harness.T, w workload) {
	t.Helper()
	s, servers := w.start(t)
	var all []runningProxy
	for _, p := range w.proxies() {
		if path, err := p.path(t); err == nil { // missing proxies have already been reported
			r := p.start(t, path, s)
			harness.Eventually(t, "correct responses from "+p.name, func() error { return w.probe(r.addr) })
			all = append(all, r)
		}
	}

	direct := runningProxy{proxy: proxy{name: noProxy}, addr: s.Backends[0].HTTP}
	if s.Leader != "" {
		direct.addr = s.Leader
	}

	for _, n := range w.connections() {
		order := slices.Clone(all)
		if n != defaultConnections {
			order = slices.DeleteFunc(order, func(r runningProxy) bool { return r.name != dengineLB && r.name != haproxy })
		} else if !w.tls {
			order = append(order, direct)
		}
		b.add(interleave(b, order, func(r runningProxy) { b.measureProxy(t, r, servers, w.open(t, r, n)) }))
	}
}

// probe checks that the proxy at addr works. Without TLS, it sends enough requests to reach every
// backend.
func (w workload) probe(addr string) error {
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

// open opens n connections to a proxy.
func (w workload) open(t harness.T, r runningProxy, n int) measurement {
	t.Helper()
	if w.tls {
		return w.openTLS(t, w.key(r.name, n), r.addr, n)
	}
	return open(t, w.key(r.name, n), w.stream(r.addr, n))
}

// measureProxy records a proxy's throughput, latency, CPU time and memory usage.
func (b *bench) measureProxy(t harness.T, r runningProxy, servers []int, load measurement) {
	t.Helper()
	defer load.close()

	s, usage, err := b.window.Measure(procstat.New(slices.Concat(r.pids, servers)...), load.Load)
	rss, rssErr := procstat.Resident(r.pids...) // must be read while the connections are still open
	if err := errors.Join(err, rssErr); err != nil {
		b.fail(t, load.Key, err)
		return
	}

	for i := range r.pids {
		s.CPUMicros += 1e6 * usage.PerServer[i] / s.PerSecond
	}
	s.RSS = float64(rss) / (1 << 20)
	b.record(t, load.Key, s)
}

// start starts the workload's backends and returns their addresses and PIDs.
func (w workload) start(t harness.T) (s proxyConfig, pids []int) {
	t.Helper()
	if w.servers == threeNodes {
		d := startDengine(t, harness.Options{NoLB: true, TLS: w.tls})
		for _, p := range d.Nodes {
			s.Backends = append(s.Backends, backend{p.Name, p.HTTP, p.Health})
		}
		s.Leader = d.leader.HTTP
		if w.tls {
			s.Certs = issueCertificate(t, d.Certs)
		}
		return s, d.pids()
	}

	for i, addr := range harness.FreePorts(t, 3) {
		p := harness.StartProcess(t, t.TempDir(), executable(t), []string{plainCommand, "--listen", addr})
		p.Name = fmt.Sprintf("s%d", i+1)
		harness.WaitForPort(t, p.Name, addr)
		s.Backends = append(s.Backends, backend{p.Name, addr, addr})
		pids = append(pids, p.PID())
	}
	if w.tls {
		s.Certs = issueCertificate(t, t.TempDir())
	}
	return s, pids
}

// A minRatio is a lower bound on the balancer's throughput relative to another proxy.
type minRatio struct {
	group       string
	competitor  string
	connections int
	atLeast     float64
}

func minRatios() (out []minRatio) {
	add := func(group, competitor string, atLeast float64, connections ...int) {
		for _, n := range connections {
			out = append(out, minRatio{group, competitor, n, atLeast})
		}
	}

	for _, group := range []string{"node-get", "node-put"} {
		add(group, haproxy, 0.9, 1, 16)
		add(group, haproxy, 1.1, 64, 256, 1024)
		add(group+"-tls", haproxy, 1, 64, 256)
	}
	add("get-16", haproxy, 0.7, 16, 64, 256, 1024)
	add("get-16", caddy, 2, defaultConnections)
	return out
}

// ratio returns a Target, with no bounds set, that compares the balancer with another proxy on one
// metric.
func (w workload) ratio(r proxy, metric benchmark.Metric, n int) benchmark.Target {
	return benchmark.Target{
		Name:    fmt.Sprintf("%s from %s: %s, %s / %s", w.name, w.servers, metric, dengineLB, r.displayName),
		Subject: w.key(dengineLB, n), Baseline: w.key(r.name, n), Metric: metric,
	}
}

// proxyTargets returns the ratios to report for the proxy suite.
func proxyTargets() (out []benchmark.Target) {
	limits := minRatios()
	for _, w := range workloads() {
		for _, r := range competitors() {
			for _, n := range proxyConnections {
				rate := w.ratio(r, benchmark.PerSecond, n)
				for _, l := range limits {
					if l.group == w.group && l.competitor == r.name && l.connections == n {
						rate.AtLeast = l.atLeast
					}
				}
				out = append(out, rate, w.ratio(r, benchmark.CPUMicros, n))
			}
		}
	}
	return out
}
