package main

import (
	"context"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// clientWriters are the numbers of goroutines that write.
var clientWriters = [...]int{64, 256}

// The systems of the part.
const (
	ourClient  = "dengine, Go client"
	etcdClient = "etcd, Go client"
)

// clientPart compares the writes of package client with those of etcd's client. Unlike the other
// parts, it includes all the CPU time that a Go program spends on a write to dengine.
func clientPart() part {
	return part{
		name: "clients", seconds: 3, groups: []group{{"go-clients", measureClients}}, promises: clientPromises,
		look: lookForWriters, tables: benchmark.Result.Tables,
	}
}

func clientPromises() (out []benchmark.Promise) {
	add := func(what, at string, target float64) {
		for _, n := range clientWriters {
			out = append(out, benchmark.Promise{
				What: what, Of: writeKey(ourClient, at, n), To: writeKey(etcdClient, atLeader, n),
				Figure: benchmark.PerSecond, AtLeast: target,
			})
		}
	}
	add("writes at the leader, dengine / etcd", atLeader, 2)
	add("writes through the balancer / etcd at its leader", atBalancer, 0)
	return out
}

func measureClients(b *bench, t harness.T) {
	e := startEtcd(t)
	d := startDengine(t, harness.Options{})
	for _, n := range clientWriters {
		b.inTurn(t, n,
			way{e, func(n int) request { return e.write(t, writeKey(etcdClient, atLeader, n)) }},
			way{d, func(n int) request { return clientWrites(t, writeKey(ourClient, atLeader, n), d.leader.HTTP) }},
			way{balanced{d}, func(n int) request { return clientWrites(t, writeKey(ourClient, atBalancer, n), d.Front) }},
		)
	}
}

// clientWrites returns a load of k.Connections goroutines that share one client with its defaults.
func clientWrites(t harness.T, k benchmark.Key, addr string) request {
	t.Helper()
	db, err := client.New(client.Config{URLs: []string{addr}})
	if err != nil {
		t.Fatal(err)
	}
	put := func() error {
		_, err := db.Put(context.Background(), benchmark.RandomKey(), benchmark.Value, 0)
		return err
	}
	return request{k, benchmark.Clients(k.Connections, func(int) func() error { return put }), func() {}}
}
