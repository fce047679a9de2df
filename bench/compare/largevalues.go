package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/dengine/dengine/client"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// largeValue is 1 MB of text that would need escaping in JSON, as a configuration file does.
var largeValue = strings.Repeat("name = \"some value\"\n", 50_000)

// largeCall returns a call that writes largeValue. Unless isWrite is set, it does so only once, and then
// reads the value's length.
func largeCall(isWrite bool, put call, get func(context.Context) (int, error)) call {
	var stored bool
	return func(ctx context.Context) error {
		if isWrite || !stored {
			stored = true
			return put(ctx)
		}

		n, err := get(ctx)
		if err == nil && n != len(largeValue) {
			return fmt.Errorf("the value has %d bytes, want %d", n, len(largeValue))
		}
		return err
	}
}

func dengineLarge(isWrite bool) dengineCaller {
	return func(db *client.Client, key string) call {
		put := func(ctx context.Context) error {
			_, err := db.Put(ctx, key, largeValue, 0)
			return err
		}
		return largeCall(isWrite, put, func(ctx context.Context) (int, error) {
			item, err := db.Get(ctx, key)
			return len(item.Value), err
		})
	}
}

func etcdLarge(isWrite bool) etcdCaller {
	return func(c *clientv3.Client, key string) call {
		put := func(ctx context.Context) error {
			_, err := c.Put(ctx, key, largeValue)
			return err
		}
		return largeCall(isWrite, put, func(ctx context.Context) (int, error) {
			resp, err := c.Get(ctx, key)
			if err != nil || len(resp.Kvs) == 0 {
				return 0, err
			}
			return len(resp.Kvs[0].Value), nil
		})
	}
}
