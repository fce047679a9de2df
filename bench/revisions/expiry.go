package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// A burst is many times what one log entry expires, so that writes arrive while some of it is overdue.
const (
	burstPrefix    = "burst/"
	burstGroups    = 4
	burstGroupKeys = 2400
	burstWriters   = 4 * burstGroups
)

// expireBurst lets a burst of keys expire while conditional writes try to replace some of them. Versions
// that disagree on when a key expires are left with different states.
func expireBurst(db *client.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	key := func(group, i int) string { return fmt.Sprintf("%s%d/%04d", burstPrefix, group, i) }

	if _, err := db.DeletePrefix(ctx, burstPrefix); err != nil {
		return fmt.Errorf("delete the previous burst: %w", err)
	}

	due := time.Now().Add(2 * time.Second)
	for group := range burstGroups {
		ttl := max(time.Until(due), time.Second)
		var puts []client.Op
		for i := range burstGroupKeys {
			puts = append(puts, client.Put(key(group, i), "expiring", ttl))
		}
		if _, err := db.Do(ctx, puts...); err != nil {
			return fmt.Errorf("write the burst: %w", err)
		}
	}

	errs := make([]error, burstWriters)
	var wg sync.WaitGroup
	for i := range burstWriters {
		wg.Go(func() { errs[i] = putOnceAbsent(ctx, db, key(i%burstGroups, burstGroupKeys-1-i)) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("replace the expired keys: %w", err)
	}

	for {
		count, err := db.Count(ctx, client.Range{Prefix: burstPrefix})
		switch {
		case err != nil:
			return fmt.Errorf("wait for the burst to expire: %w", err)
		case count < burstWriters:
			return fmt.Errorf("%d keys are left after the burst, want the %d that were replaced", count, burstWriters)
		case count == burstWriters:
			return nil
		}
	}
}

// putOnceAbsent repeats a conditional put until it succeeds.
func putOnceAbsent(ctx context.Context, db *client.Client, key string) error {
	for {
		_, err := db.Do(ctx, client.IfAbsent(key), client.Put(key, "permanent", 0))
		if !errors.Is(err, client.ErrConditionFailed) {
			return err
		}
	}
}

// compareReplicas checks that all nodes have the same state at one log index, which it returns. Clients
// must be writing, since the nodes hash their states on reaching that index.
func compareReplicas(c *harness.Cluster) (index uint64) {
	attempts := 0
	hashes := make([]string, len(c.Nodes))
	harness.Eventually(c.T, "all nodes to hash their states at the same index", func() error {
		leader, err := c.Role(c.Leader())
		if err != nil {
			return err
		}

		// No node may have passed the index, and all must reach it soon. That depends on the machine's speed.
		index = leader.Applied + 8<<(attempts%7)
		attempts++

		errs := make([]error, len(c.Nodes))
		var wg sync.WaitGroup
		for i, n := range c.Nodes {
			wg.Go(func() { hashes[i], errs[i] = c.StateHashAt(n, index) })
		}
		wg.Wait()
		return errors.Join(errs...)
	})

	for i, n := range c.Nodes {
		if hashes[i] != hashes[0] {
			c.T.Fatalf("at index %d, %s has hash %s, but %s has %s", index, n.Name, hashes[i], c.Nodes[0].Name, hashes[0])
		}
	}
	return index
}
