package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// largeValue is 1 MB of text that would need escaping in JSON, as a configuration file does.
var largeValue = strings.Repeat("name = \"some value\"\n", 50_000)

// A document is a size of JSON text that clients read and write.
type document struct {
	name           string
	bytes, callers int
	minGet, minPut float64 // targets for the ratios to etcd
	isHeadline     bool    // also measure it with one goroutine
}

var documents = []document{
	{"256B", 256, 64, 3.5, 3, false},
	{"1.5kB", 1500, 64, 3.5, 2.3, false},
	{"4kB", 4000, 64, 3, 2, true},
	{"16kB", 16_000, 64, 2, 1.5, false},
	{"100kB", 100_000, 16, 1, 1, false},
}

func (d document) ops() []clientOp {
	const field = `{"name":"some value","port":8080},`
	value := strings.Repeat(field, d.bytes/len(field)+1)[:d.bytes]
	op := func(verb string, isWrite bool, atLeast float64) clientOp {
		return clientOp{
			name: verb + "-json-" + d.name, dengine: dengineValue(value, isWrite), etcd: etcdValue(value, isWrite),
			isLarge: true, minShared: map[int]float64{d.callers: atLeast},
		}
	}
	return []clientOp{op("get", false, d.minGet), op("put", true, d.minPut)}
}

func (d document) goroutineCounts() []int {
	if d.isHeadline {
		return []int{1, d.callers}
	}
	return []int{d.callers}
}

func documentTargets() (targets []benchmark.Target) {
	for _, d := range documents {
		for _, op := range d.ops() {
			for _, n := range d.goroutineCounts() {
				targets = append(targets, op.targets(n)...)
			}
		}
	}
	return targets
}

// measureDocuments runs one round of every size with shared clients. To save time, the sizes use the
// same clusters.
func measureDocuments(b *bench, t harness.T) {
	b.window.WarmUp = 250 * time.Millisecond
	e := startEtcd(t)
	ours := startDengine(t, harness.Options{})

	for _, d := range documents {
		for _, op := range d.ops() {
			for _, n := range d.goroutineCounts() {
				op.measureRound(b, t, n, op.sharedVariants(t, ours, e, n))
			}
		}
	}
}

// valueCall returns a call that writes value. Unless isWrite is set, it does so only once, and then
// reads the value's length.
func valueCall(value string, isWrite bool, put call, get func(context.Context) (int, error)) call {
	var stored bool
	return func(ctx context.Context) error {
		if isWrite || !stored {
			stored = true
			return put(ctx)
		}

		n, err := get(ctx)
		if err == nil && n != len(value) {
			return fmt.Errorf("the value has %d bytes, want %d", n, len(value))
		}
		return err
	}
}

func dengineValue(value string, isWrite bool) dengineCaller {
	return func(db *client.Client, key string) call {
		put := func(ctx context.Context) error {
			_, err := db.Put(ctx, key, value, 0)
			return err
		}
		return valueCall(value, isWrite, put, func(ctx context.Context) (int, error) {
			item, err := db.Get(ctx, key)
			return len(item.Value), err
		})
	}
}

func etcdValue(value string, isWrite bool) etcdCaller {
	return func(c *clientv3.Client, key string) call {
		put := func(ctx context.Context) error {
			_, err := c.Put(ctx, key, value)
			return err
		}
		return valueCall(value, isWrite, put, func(ctx context.Context) (int, error) {
			resp, err := c.Get(ctx, key)
			if err != nil || len(resp.Kvs) == 0 {
				return 0, err
			}
			return len(resp.Kvs[0].Value), nil
		})
	}
}
