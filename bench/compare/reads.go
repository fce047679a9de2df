package main

import (
	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	"go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// readerCounts lists the numbers of concurrent reads to measure.
var readers = [...]int{64, 256}

// The endpoints that requests can be sent to.
const (
	atLeader   = "the leader"
	atFollower = "a follower"
	atAll      = "all three"
	atBalancer = "the balancer"
)

// readSuite benchmarks reads against etcd.
func readPart() part {
	return part{
		name: "reads", intro: serverCapacity, seconds: 5, groups: []group{{"levels", measureReads}}, promises: readPromises,
		look:   func() (map[string]string, []string) { return map[string]string{"etcd": version.Version}, nil },
		tables: benchmark.Result.Tables, chart: readChart,
	}
}

// measureReads compares dengine's consistency levels with each other and with etcd's. Both clusters
// stay up throughout, since an idle one uses very little CPU.
func measureReads(b *bench, t harness.T) {
	d := startDengine(t, harness.Options{})
	e := startEtcd(t)

	// Measure dengine both with one connection per read and with the same number of connections as
	// etcd.
	at := func(level, at string) way {
		return way{d, func(n int) request { return d.read(t, readKey(level, at, n), level, n) }}
	}
	multiplexed := func(level, at string) way {
		return way{d, func(n int) request {
			return d.read(t, multiplexedKey(level, at, n), level, etcdClients*len(d.servers(at)))
		}}
	}
	etcds := func(level, at string, options ...clientv3.OpOption) way {
		return way{e, func(n int) request { return e.read(t, etcdKey(level, at, n), options...) }}
	}
	through := at("linearizable", atBalancer)
	through.cluster = balanced{d}

	for _, n := range readers {
		b.inTurn(t, n, at("eventual", atFollower), at("linearizable", atFollower), multiplexed("eventual", atFollower),
			etcds("serializable", atFollower, clientv3.WithSerializable()))
		b.inTurn(t, n, at("eventual", atLeader), at("linearizable", atLeader), etcds("linearizable", atLeader))
		b.inTurn(t, n, at("eventual", atAll), at("linearizable", atAll), multiplexed("linearizable", atAll),
			etcds("linearizable", atAll), through)
	}
}

// read prepares a load of k.Connections concurrent reads.
func (d *dengine) read(t harness.T, k benchmark.Key, level string, connections int) request {
	t.Helper()
	s := benchmark.Stream{Servers: d.servers(k.At), Connections: connections, InFlight: k.Connections}
	return open(t, k, s.Get("?consistency="+level))
}

func (d *dengine) servers(at string) []string {
	switch at {
	case atLeader:
		return []string{d.leader.HTTP}
	case atFollower:
		return []string{d.follower.HTTP}
	case atBalancer:
		return []string{d.Front}
	}
	return addresses(d.Nodes)
}

func readKey(level, at string, n int) benchmark.Key {
	return benchmark.Key{System: "dengine", What: level, At: at, Connections: n}
}

func multiplexedKey(level, at string, n int) benchmark.Key {
	return readKey(level+", over as many connections as etcd's", at, n)
}

func etcdKey(level, at string, n int) benchmark.Key {
	return benchmark.Key{System: "etcd", What: level, At: at, Connections: n}
}

// readTargets returns the ratios to report for the read suite.
func readPromises() (out []benchmark.Promise) {
	for _, n := range readers {
		ratio := func(what string, of, to benchmark.Key, atLeast float64) {
			out = append(out, benchmark.Promise{What: what, Of: of, To: to, Figure: benchmark.PerSecond, AtLeast: atLeast})
		}
		at256 := func(atLeast float64) float64 { // applies the bound only at 256 concurrent reads
			if n == 256 {
				return atLeast
			}
			return 0
		}
		linearizable := func(at string) benchmark.Key { return readKey("linearizable", at, n) }
		eventual := func(at string) benchmark.Key { return readKey("eventual", at, n) }

		etcds := etcdKey("linearizable", atAll, n)
		ratio("linearizable / eventual, at a follower", linearizable(atFollower), eventual(atFollower), 0.5)
		ratio("linearizable / eventual, at the leader", linearizable(atLeader), eventual(atLeader), 0.7)
		ratio("linearizable / eventual, at all three", linearizable(atAll), eventual(atAll), 0)
		ratio("linearizable / etcd's linearizable, at all three", linearizable(atAll), etcds, at256(2))
		ratio("linearizable, over as many connections as etcd's / etcd's linearizable, at all three",
			multiplexedKey("linearizable", atAll, n), etcds, 0)
		ratio("linearizable, through the balancer / etcd's linearizable, at all three", linearizable(atBalancer), etcds, 0)
		ratio("linearizable, through the balancer / at all three", linearizable(atBalancer), linearizable(atAll), 0)
		ratio("linearizable / etcd's linearizable, at the leader", linearizable(atLeader), etcdKey("linearizable", atLeader, n), 0)

		serializable := etcdKey("serializable", atFollower, n)
		ratio("eventual / etcd's serializable, at a follower", eventual(atFollower), serializable, 0)
		ratio("eventual, over as many connections as etcd's / etcd's serializable, at a follower",
			multiplexedKey("eventual", atFollower, n), serializable, 0)
	}
	return out
}
