package main

import (
	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// readerCounts lists the numbers of concurrent reads to measure.
var readerCounts = [...]int{64, 256}

// The endpoints that requests can be sent to.
const (
	atLeader   = "the leader"
	atFollower = "a follower"
	atAll      = "all three"
	atBalancer = "the balancer"
)

// readSuite benchmarks reads against etcd.
func readSuite() suite {
	return suite{
		name: "reads", seconds: 1, groups: []group{{"levels", measureReads}}, targets: readTargets,
		versions: etcdVersion,
	}
}

// measureReads compares dengine's consistency levels with each other and with etcd's. Both clusters
// stay up throughout, since an idle one uses very little CPU.
func measureReads(b *bench, t harness.T) {
	d := startDengine(t, harness.Options{})
	e := startEtcd(t)

	// Measure dengine both with one connection per read and with the same number of connections as
	// etcd.
	at := func(level, at string) variant {
		return variant{d, func(n int) measurement { return d.read(t, readKey(level, at, n), level, n) }}
	}
	multiplexed := func(level, at string) variant {
		return variant{d, func(n int) measurement {
			return d.read(t, multiplexedKey(level, at, n), level, etcdClients*len(d.servers(at)))
		}}
	}
	etcdAt := func(level, at string, options ...clientv3.OpOption) variant {
		return variant{e, func(n int) measurement { return e.read(t, etcdKey(level, at, n), options...) }}
	}
	viaBalancer := at("linearizable", atBalancer)
	viaBalancer.cluster = withBalancer{d}

	for _, n := range readerCounts {
		b.measureEach(t, n, at("eventual", atFollower), at("linearizable", atFollower), multiplexed("eventual", atFollower),
			etcdAt("serializable", atFollower, clientv3.WithSerializable()))
		b.measureEach(t, n, at("eventual", atLeader), at("linearizable", atLeader), etcdAt("linearizable", atLeader))
		b.measureEach(t, n, at("eventual", atAll), at("linearizable", atAll), multiplexed("linearizable", atAll),
			etcdAt("linearizable", atAll), viaBalancer)
	}
}

// read prepares a load of k.Connections concurrent reads.
func (d *dengine) read(t harness.T, k benchmark.Key, level string, connections int) measurement {
	t.Helper()
	s := benchmark.Stream{Servers: d.servers(k.Endpoint), Connections: connections, InFlight: k.Connections}
	return open(t, k, s.Get("?consistency="+level))
}

func (d *dengine) servers(at string) []string {
	switch at {
	case atLeader:
		return []string{d.leader.HTTP}
	case atFollower:
		return []string{d.follower.HTTP}
	case atBalancer:
		return []string{d.Frontend}
	}
	return addresses(d.Nodes)
}

func readKey(level, at string, n int) benchmark.Key {
	return benchmark.Key{System: "dengine", Workload: level, Endpoint: at, Connections: n}
}

func multiplexedKey(level, at string, n int) benchmark.Key {
	return readKey(level+", over as many connections as etcd's", at, n)
}

func etcdKey(level, at string, n int) benchmark.Key {
	return benchmark.Key{System: "etcd", Workload: level, Endpoint: at, Connections: n}
}

// readTargets returns the ratios to report for the read suite.
func readTargets() (out []benchmark.Target) {
	for _, n := range readerCounts {
		ratio := func(name string, subject, baseline benchmark.Key, atLeast float64) {
			out = append(out, benchmark.Target{
				Name: name, Subject: subject, Baseline: baseline, Metric: benchmark.PerSecond, AtLeast: atLeast,
			})
		}
		at256 := func(atLeast float64) float64 { // applies the bound only at 256 concurrent reads
			if n == 256 {
				return atLeast
			}
			return 0
		}
		linearizable := func(at string) benchmark.Key { return readKey("linearizable", at, n) }
		eventual := func(at string) benchmark.Key { return readKey("eventual", at, n) }

		etcdBaseline := etcdKey("linearizable", atAll, n)
		ratio("linearizable / eventual, at a follower", linearizable(atFollower), eventual(atFollower), 0.5)
		ratio("linearizable / eventual, at the leader", linearizable(atLeader), eventual(atLeader), 0.7)
		ratio("linearizable / eventual, at all three", linearizable(atAll), eventual(atAll), 0)
		ratio("linearizable / etcd's linearizable, at all three", linearizable(atAll), etcdBaseline, at256(2))
		ratio("linearizable, over as many connections as etcd's / etcd's linearizable, at all three",
			multiplexedKey("linearizable", atAll, n), etcdBaseline, 0)
		ratio("linearizable, through the balancer / etcd's linearizable, at all three", linearizable(atBalancer), etcdBaseline, 0)
		ratio("linearizable, through the balancer / at all three", linearizable(atBalancer), linearizable(atAll), 0)
		ratio("linearizable / etcd's linearizable, at the leader", linearizable(atLeader), etcdKey("linearizable", atLeader, n), 0)

		serializable := etcdKey("serializable", atFollower, n)
		ratio("eventual / etcd's serializable, at a follower", eventual(atFollower), serializable, 0)
		ratio("eventual, over as many connections as etcd's / etcd's serializable, at a follower",
			multiplexedKey("eventual", atFollower, n), serializable, 0)
	}
	return out
}
