package main

import (
	"fmt"
	"math/rand/v2"
	"strconv"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// txnClients is the number of requests in flight.
const txnClients = 64

// Result keys for the transaction suite. All requests go directly to the leader.
var (
	plainPut     = writeKey("dengine, PUT", atLeader, txnClients)
	singlePutTxn = writeKey("dengine, transaction of one put", atLeader, txnClients)
	swapRoute    = writeKey("dengine, route that reads and writes a key", atLeader, txnClients)
	checkedTxn   = writeKey("dengine, one check and two puts", atLeader, txnClients)
	etcdTxn      = writeKey("etcd, one check and two puts", atLeader, txnClients)
)

// transactionSuite compares transactions and routes with plain PUTs and with etcd's transactions.
func transactionSuite() suite {
	return suite{
		name: "transactions", seconds: 2, groups: []group{{"txns", measureTransactions}},
		targets: transactionTargets, versions: etcdVersion,
	}
}

func transactionTargets() []benchmark.Target {
	return []benchmark.Target{
		{
			Name:    "transaction of one put / PUT",
			Subject: singlePutTxn, Baseline: plainPut, Metric: benchmark.PerSecond, AtLeast: 0.75,
		},
		{
			Name:    "route that reads and writes a key / PUT",
			Subject: swapRoute, Baseline: plainPut, Metric: benchmark.PerSecond, AtLeast: 0.4,
		},
		{
			Name:    "one check and two puts, dengine / etcd",
			Subject: checkedTxn, Baseline: etcdTxn, Metric: benchmark.PerSecond, AtLeast: 2,
		},
	}
}

func measureTransactions(b *bench, t harness.T) {
	e := startEtcd(t)
	d := startDengine(t, harness.Options{Bank: true, NoLB: true})
	stream := func(n int) benchmark.Stream {
		return benchmark.Stream{Servers: []string{d.leader.HTTP}, Connections: n, InFlight: n}
	}

	// Build the requests up front so that they are as cheap to generate as a PUT.
	post := func(k benchmark.Key, build func(key, other string) (path, body string)) variant {
		return variant{d, func(n int) measurement {
			var requests [len(benchmark.Keys)][]byte
			for i := range requests {
				path, body := build(keyPair(i))
				rest := "\r\nContent-Type: application/json\r\nContent-Length: " + strconv.Itoa(len(body)) + "\r\n\r\n" + body
				requests[i] = benchmark.AppendHeaders([]byte("POST "+path), d.leader.HTTP, rest)
			}

			s := stream(n)
			s.Next = func(_ string, out []byte) []byte { return append(out, requests[rand.IntN(len(requests))]...) }
			return open(t, k, s)
		}}
	}
	put := func(key string) string { return fmt.Sprintf(`{"put":%q,"value":%q}`, key, benchmark.Value) }

	b.measureEach(t, txnClients,
		variant{d, func(n int) measurement { return open(t, plainPut, stream(n).Put(benchmark.Value, benchmark.RandomKey)) }},
		post(singlePutTxn, func(key, _ string) (string, string) { return "/kv/txn", `{"then":[` + put(key) + `]}` }),
		post(swapRoute, func(key, _ string) (string, string) { return "/swap/" + key, benchmark.Value }),
		post(checkedTxn, func(key, other string) (string, string) {
			return "/kv/txn", fmt.Sprintf(`{"if":[{"key":%q,"exists":true}],"then":[%s,%s]}`, key, put(key), put(other))
		}),
		variant{e, func(int) measurement { return e.load(t, etcdTxn, []string{e.leader}, e.checkAndPut) }},
	)
}

// keyPair returns the ith key and a second, different key.
func keyPair(i int) (key, other string) {
	return benchmark.Keys[i], benchmark.Keys[(i+len(benchmark.Keys)/2)%len(benchmark.Keys)]
}

// checkAndPut runs a transaction that writes two keys if the first one exists.
func (e *etcd) checkAndPut(c *clientv3.Client) error {
	key, other := keyPair(rand.IntN(len(benchmark.Keys)))
	r, err := c.Txn(e.ctx).
		If(clientv3.Compare(clientv3.Version(key), ">", 0)).
		Then(clientv3.OpPut(key, benchmark.Value), clientv3.OpPut(other, benchmark.Value)).
		Commit()
	if err != nil {
		return err
	}
	if !r.Succeeded {
		return fmt.Errorf("etcd did not find the key %s", key)
	}
	return nil
}
