package main

import (
	"fmt"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
)

// A setup is a backend, and the proxies to compare in front of it.
type setup struct {
	name    string
	start   func(harness.T) (cfg proxyConfig, pid int)
	proxies []proxy
}

func redisSetup() setup { return setup{"Redis", startRedis, tcpProxies()} }

func streamSetup() setup {
	return setup{"one server", startStreamServer, []proxy{balancer(), competitors()[0]}}
}

// A relayWorkload measures what a proxy spends on moving bytes that it doesn't have to understand.
type relayWorkload struct {
	setup
	group, name string
	exchange    exchange
	reconnects  bool    // each exchange has a connection of its own
	bulk        bool    // see proxyConfig.Bulk
	maxCPU      float64 // the balancer's target, as a multiple of HAProxy's CPU time
}

// relayConnections lists the connection counts for a relayWorkload.
var relayConnections = []int{1, defaultConnections}

func relayWorkloads() []relayWorkload {
	return []relayWorkload{
		{setup: redisSetup(), group: "tcp-get", name: "TCP, GET 256 B", exchange: redisGets(1, "small", smallSize), maxCPU: 1},
		{setup: redisSetup(), group: "tcp-pipeline", name: "TCP, 16 GETs at once", exchange: redisGets(16, "small", smallSize), maxCPU: 1},
		{setup: redisSetup(), group: "tcp-large", name: "TCP, GET 1 MB", exchange: redisGets(1, "large", largeSize), maxCPU: 1},
		{setup: redisSetup(), group: "tcp-connect", name: "TCP, a connection per GET", exchange: getAndQuit(), reconnects: true, maxCPU: 1.3},
		{setup: streamSetup(), group: "chunks", name: "GET 20,000 chunks of 100 B", exchange: export(), bulk: true, maxCPU: 2},
	}
}

func (w relayWorkload) key(system string, n int) benchmark.Key {
	return benchmark.Key{System: system, Workload: w.name, Endpoint: w.setup.name, Connections: n}
}

// compare measures w through each installed proxy.
func (w relayWorkload) compare(b *bench, t harness.T) {
	t.Helper()
	cfg, server := w.start(t)
	cfg.Bulk = w.bulk
	all := w.startProxies(t, cfg, w.exchange)

	open := w.exchange.open
	if w.reconnects {
		open = w.exchange.openEachTime
	}
	for _, n := range relayConnections {
		b.add(interleave(b, all, func(r runningProxy) {
			b.measureProxy(t, r, []int{server}, open(t, w.key(r.name, n), r.addr))
		}))
	}
}

// startProxies starts the proxies that are installed, and waits until probe succeeds through each.
func (s setup) startProxies(t harness.T, cfg proxyConfig, probe exchange) (all []runningProxy) {
	t.Helper()
	for _, p := range s.proxies {
		if path, err := p.path(t); err == nil { // missing proxies have already been reported
			r := p.start(t, path, cfg)
			harness.Eventually(t, "correct responses from "+p.name, func() error { return probe.once(r.addr) })
			all = append(all, r)
		}
	}
	return all
}

// relayTargets returns the ratios to report for the relay workloads.
func relayTargets() (out []benchmark.Target) {
	for _, w := range relayWorkloads() {
		for _, n := range relayConnections {
			ratio := func(metric benchmark.Metric, atMost float64) benchmark.Target {
				return benchmark.Target{
					Name:    fmt.Sprintf("%s from %s: %s, %s / HAProxy", w.name, w.setup.name, metric, dengineLB),
					Subject: w.key(dengineLB, n), Baseline: w.key(haproxy, n), Metric: metric, AtMost: atMost,
				}
			}
			out = append(out, ratio(benchmark.PerSecond, 0), ratio(benchmark.CPUMicros, w.maxCPU))
		}
	}
	return out
}
