package main

import (
	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	"go.etcd.io/etcd/api/v3/version"
)

// writerCounts lists the numbers of concurrent writes to measure.
var writerCounts = [...]int{1, 16, 64, 256, 1000}

// writeSuite benchmarks durable writes against etcd.
func writeSuite() suite {
	return suite{
		name: "writes", seconds: 2, groups: []group{{"durable", measureWrites}}, targets: writeTargets,
		versions: etcdVersion,
	}
}

// etcdVersion returns the version of etcd that is linked into this binary.
func etcdVersion() (versions map[string]string, missing []string) {
	return map[string]string{"etcd": version.Version}, nil
}

func writeKey(system, at string, n int) benchmark.Key {
	return benchmark.Key{System: system, Workload: "writes", Endpoint: at, Connections: n}
}

// measureWrites keeps both clusters running and measures them back to back at each concurrency
// level, because the speed of a shared disk can vary by a factor of three over time.
func measureWrites(b *bench, t harness.T) {
	e := startEtcd(t)
	d := startDengine(t, harness.Options{})
	write := func(at, addr string) func(n int) measurement {
		return func(n int) measurement {
			s := benchmark.Stream{Servers: []string{addr}, Connections: n, InFlight: n}
			return open(t, writeKey("dengine", at, n), s.Put(benchmark.Value, benchmark.RandomKey))
		}
	}

	variants := []variant{
		{e, func(n int) measurement { return e.write(t, writeKey("etcd", atLeader, n)) }},
		{d, write(atLeader, d.leader.HTTP)},
		{withBalancer{d}, write(atBalancer, d.Frontend)},
	}
	for _, n := range writerCounts {
		b.measureEach(t, n, variants...)
	}
}

// Minimum throughput ratios, keyed by the number of concurrent writes. etcdTargets is relative to
// etcd, and balancerTargets is relative to writing directly to the leader.
var (
	etcdTargets     = map[int]float64{1: 0.85, 256: 2.2}
	balancerTargets = map[int]float64{256: 0.75}
)

// writeTargets returns the ratios to report for the write suite.
func writeTargets() (out []benchmark.Target) {
	add := func(name string, subject, baseline func(n int) benchmark.Key, metric benchmark.Metric, targets map[int]float64) {
		for _, n := range writerCounts {
			out = append(out, benchmark.Target{Name: name, Subject: subject(n), Baseline: baseline(n), Metric: metric, AtLeast: targets[n]})
		}
	}
	key := func(system, at string) func(int) benchmark.Key {
		return func(n int) benchmark.Key { return writeKey(system, at, n) }
	}

	etcd, direct := key("etcd", atLeader), key("dengine", atLeader)
	add("writes, dengine / etcd", direct, etcd, benchmark.PerSecond, etcdTargets)
	add("writes, through the balancer / at the leader", key("dengine", atBalancer), direct, benchmark.PerSecond, balancerTargets)
	add("p99 of writes, dengine / etcd", direct, etcd, benchmark.P99, nil)
	return out
}
