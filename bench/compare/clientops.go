package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// call performs an operation once. It belongs to a single goroutine.
type call func(context.Context) error

// These functions create a goroutine's call. ownKey is a new key that no other goroutine uses.
type (
	dengineCaller func(db *client.Client, ownKey string) call
	etcdCaller    func(c *clientv3.Client, ownKey string) call
)

// clientOp is an operation implemented with both Go clients.
type clientOp struct {
	name    string
	dengine dengineCaller
	etcd    etcdCaller
	invalid func(context.Context, *client.Client) error // passes a bad argument; nil to skip the variants with failing calls
	isLarge bool                                        // it has its own value, so CPU time matters more than latency

	// Targets for the ratios to etcd. Zero means that there is none.
	minShared                 map[int]float64 // by the number of callers
	maxSharedP99, minSeparate float64
}

var clientOps = []clientOp{
	{
		name: "get", dengine: dengineGet, etcd: etcdGet, invalid: invalidGet,
		minShared: map[int]float64{1: 1.3, 64: 4, 256: 6}, maxSharedP99: 1, minSeparate: 1.3,
	},
	{
		name: "put", dengine: denginePut, etcd: etcdPut, invalid: invalidPut,
		minShared: map[int]float64{1: 1.1, 64: 3, 256: 4}, maxSharedP99: 1,
	},
	{name: "compare-and-swap", dengine: dengineSwap, etcd: etcdSwap},
	{name: "lock", dengine: dengineLock, etcd: etcdLock, minShared: map[int]float64{1: 0.85, 64: 1, 256: 1}},
	{name: "get-1MB", dengine: dengineValue(largeValue, false), etcd: etcdValue(largeValue, false), isLarge: true},
	{name: "put-1MB", dengine: dengineValue(largeValue, true), etcd: etcdValue(largeValue, true), isLarge: true},
}

// clientLoad returns a load of k.Connections goroutines spread over n clients of the balancer.
func (d *dengine) clientLoad(t harness.T, k benchmark.Key, n int, newCall dengineCaller) measurement {
	t.Helper()
	clients := make([]*client.Client, n)
	for i := range clients {
		db, err := client.New(client.Config{URLs: []string{d.Frontend}})
		if err != nil {
			t.Fatal(err)
		}
		clients[i] = db
	}

	// A client closes its connections when it is garbage collected.
	return measurement{k, callLoad(t, newCalls(k.Connections, clients, newCall)), runtime.GC}
}

// clientLoad returns a load of k.Connections goroutines spread over n clients of the leader.
func (e *etcd) clientLoad(t harness.T, k benchmark.Key, n int, newCall etcdCaller) measurement {
	t.Helper()
	clients := make([]*clientv3.Client, n)
	for i := range clients {
		clients[i] = e.client(t, e.leader)
	}

	return measurement{k, callLoad(t, newCalls(k.Connections, clients, newCall)), func() {
		for _, c := range clients {
			_ = c.Close() // always reports a cancelled context
		}
	}}
}

// newCalls creates a call for each of n goroutines, assigning the clients round robin.
func newCalls[C any](n int, clients []C, newCall func(C, string) call) []call {
	calls := make([]call, n)
	for i := range calls {
		calls[i] = newCall(clients[i%len(clients)], fmt.Sprintf("%016x", rand.Uint64()))
	}
	return calls
}

// sometimesCancelled is like op.dengine, but cancels 3% of the calls. It picks a random moment
// within the previous call's duration, to hit both queued and in-flight calls.
func (op clientOp) sometimesCancelled(db *client.Client, ownKey string) call {
	do := op.dengine(db, ownKey)
	var latency time.Duration
	return func(ctx context.Context) error {
		if rand.Float64() >= 0.03 {
			start := time.Now()
			err := do(ctx)
			latency = time.Since(start)
			return err
		}

		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		timer := time.AfterFunc(rand.N(latency+1), cancel)
		defer timer.Stop()
		if err := do(ctx); !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	}
}

// sometimesInvalid is like op.dengine, but 0.1% of the calls have a bad argument.
func (op clientOp) sometimesInvalid(db *client.Client, ownKey string) call {
	do := op.dengine(db, ownKey)
	return func(ctx context.Context) error {
		if rand.Float64() >= 0.001 {
			return do(ctx)
		}
		if err := op.invalid(ctx, db); err == nil || errors.Is(err, client.ErrUnavailable) {
			return fmt.Errorf("invalid %s returned %v, want a rejection", op.name, err)
		}
		return nil
	}
}

func dengineGet(db *client.Client, _ string) call {
	return func(ctx context.Context) error {
		_, err := db.Get(ctx, benchmark.RandomKey())
		return err
	}
}

func invalidGet(ctx context.Context, db *client.Client) error {
	_, err := db.Get(ctx, "")
	return err
}

func etcdGet(c *clientv3.Client, _ string) call {
	return func(ctx context.Context) error {
		resp, err := c.Get(ctx, benchmark.RandomKey())
		if err != nil {
			return err
		}
		if len(resp.Kvs) != 1 {
			return fmt.Errorf("etcd found %d keys, want 1", len(resp.Kvs))
		}
		return nil
	}
}

func denginePut(db *client.Client, _ string) call {
	return func(ctx context.Context) error {
		_, err := db.Put(ctx, benchmark.RandomKey(), benchmark.Value, 0)
		return err
	}
}

func invalidPut(ctx context.Context, db *client.Client) error {
	_, err := db.Put(ctx, benchmark.RandomKey(), benchmark.Value, time.Millisecond) // TTL too short
	return err
}

func etcdPut(c *clientv3.Client, _ string) call {
	return func(ctx context.Context) error {
		_, err := c.Put(ctx, benchmark.RandomKey(), benchmark.Value)
		return err
	}
}

func dengineSwap(db *client.Client, key string) call {
	var etag uint64
	return func(ctx context.Context) error {
		results, err := db.Do(ctx, client.If(key, etag), client.Put(key, benchmark.Value, 0))
		if err != nil {
			return err
		}
		etag = results[0].ETag
		return nil
	}
}

func etcdSwap(c *clientv3.Client, key string) call {
	var revision int64
	return func(ctx context.Context) error {
		resp, err := c.Txn(ctx).
			If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
			Then(clientv3.OpPut(key, benchmark.Value)).
			Commit()
		if err != nil {
			return err
		}
		if !resp.Succeeded {
			return fmt.Errorf("key %s is no longer at revision %d", key, revision)
		}
		revision = resp.Header.Revision
		return nil
	}
}

func dengineLock(db *client.Client, name string) call { return dengineLocked(db, name, func() {}) }

func etcdLock(c *clientv3.Client, name string) call { return etcdLocked(c, name, func() {}) }

// dengineLocked returns a call that runs work while holding the named lock.
func dengineLocked(db *client.Client, name string, work func()) call {
	return func(ctx context.Context) error {
		lock, err := db.Lock(ctx, name, time.Minute)
		if err != nil {
			return err
		}
		work()
		return lock.Release()
	}
}

// etcdLocked is like dengineLocked. It creates its session on the first call and reuses it until
// the client is closed.
func etcdLocked(c *clientv3.Client, name string, work func()) call {
	var mutex *concurrency.Mutex
	return func(ctx context.Context) error {
		if mutex == nil {
			session, err := concurrency.NewSession(c)
			if err != nil {
				return err
			}
			mutex = concurrency.NewMutex(session, name)
		}

		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		work()
		return mutex.Unlock(ctx)
	}
}
