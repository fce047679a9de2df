package sim

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

// The leader runs an Update callback speculatively, before a majority has confirmed its leadership.

// depose has the followers elect a new leader without the old one noticing, and returns the new
// leader.
func (c *cluster) depose(old int) (next int) {
	c.t.Helper()
	c.fakeCrash(old)
	c.mustWrite(failoverLimit, "without the old leader")
	if !c.node(old).Group.Report().Primary {
		c.t.Fatal("test setup: the old leader learned too early that it was deposed")
	}
	return c.leader()
}

// If a callback runs against a deposed leader's stale state, its writes, errors and panics must all
// be discarded.
func TestDeposedLeaderRerunsTransactionThatReadStaleData(t *testing.T) {
	t.Parallel()
	read := func(tx *txn.Tx) string {
		value, _ := tx.Get("k")
		return value
	}
	store := func(tx *txn.Tx, value string) string {
		tx.Change(kv.Change{Kind: kv.ChangePut, Key: []byte("copy"), Value: []byte(value)})
		return value
	}
	errCallback := errors.New("callback error")

	// position is ahead of the old leader's state, even though nothing under its prefix has
	// changed.
	for name, callback := range map[string]func(tx *txn.Tx, position string) (seen string, err error){
		"an error": func(tx *txn.Tx, _ string) (string, error) { return read(tx), errCallback },
		"a read":   func(tx *txn.Tx, _ string) (string, error) { return read(tx), nil },
		"a write":  func(tx *txn.Tx, _ string) (string, error) { return store(tx, read(tx)), nil },
		"a panic": func(tx *txn.Tx, _ string) (string, error) {
			if read(tx) == "old" {
				panic("an acknowledged write is missing")
			}
			return "new", nil
		},
		"a write after a newer position": func(tx *txn.Tx, position string) (string, error) {
			if _, err := tx.ChangesSince("unchanged/", position, nil); err != nil {
				return store(tx, "old"), nil
			}
			return store(tx, "new"), nil
		},
	} {
		run(t, name, options{}, func(c *cluster) {
			old := c.leader()
			c.put(old, "k", []byte("old"))
			next := c.depose(old)
			c.put(next, "k", []byte("new"))

			var position string
			_, err := c.node(next).View(context.Background(), linearizable, func(tx *txn.Tx) (err error) {
				position, err = tx.ChangesSince("unchanged/", "", nil)
				return err
			})
			c.must(err)

			var seen string
			var ran atomic.Bool
			updated := inBackground(func() (err error) {
				defer func() {
					if recovered := recover(); recovered != nil {
						err = fmt.Errorf("panic: %v", recovered)
					}
				}()
				_, err = c.node(old).Update(context.Background(), engine.DedupID{}, nil, func(tx *txn.Tx) (err error) {
					ran.Store(true)
					seen, err = callback(tx, position)
					return err
				})
				return err
			})
			if !ran.Load() {
				c.t.Error("test setup: the transaction did not run on the deposed leader's stale data")
			}

			c.heal()
			err = c.awaitResult(heartbeatTimeout, "Update", updated)
			if err != nil && !errors.Is(err, errCallback) {
				c.t.Errorf("Update returned %v, want nil or the callback's error", err)
			}
			if seen != "new" {
				c.t.Errorf("the transaction's final attempt read %q, want %q", seen, "new")
			}

			got, err := c.get(next, "copy", linearizable)
			c.must(err)
			if got == "old" {
				c.t.Error("a write based on the stale state was committed")
			}
		})
	}
}

// A deposed leader may still hold a stored result that the cluster replaced after the idempotency
// window expired.
func TestDeposedLeaderDoesNotReplayStaleResponse(t *testing.T) {
	t.Parallel()
	tune := func(cfg *engine.Config) {
		cfg.IdempotencyWindow = time.Second
		cfg.HeartbeatTimeout = 10 * time.Second // keep the old leader in place for longer than the window
	}
	simulate(t, options{tune: tune}, func(c *cluster) {
		send := func(host int, response string) (string, error) {
			ctx, cancel := context.WithTimeout(context.Background(), 100*ms)
			defer cancel()
			result, err := c.node(host).Update(ctx, engine.DedupID{Key: []byte("k")}, nil, func(tx *txn.Tx) error {
				tx.Response = []byte(response)
				return nil
			})
			return result.Response, err
		}

		old := c.leader()
		_, err := send(old, "old")
		c.must(err)

		next := c.depose(old)
		c.await(5*time.Second, "the idempotency window to expire", func() bool {
			c.put(next, "clock", nil) // only log entries advance the cluster clock
			got, _ := send(next, "new")
			return got == "new"
		})

		if got, err := send(old, "third"); err == nil {
			c.t.Errorf("the deposed leader answered a retried request with %q, want an error", got)
		}
	})
}

// If the state was up to date, a panic in the callback propagates to the caller.
func TestPanicInTransactionOnLeaderReachesCaller(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 1}, func(c *cluster) {
		defer func() {
			if got := recover(); got != "own" {
				c.t.Errorf("recover() = %v, want the value that the transaction panicked with", got)
			}
		}()
		_, _ = c.node(0).Update(context.Background(), engine.DedupID{}, nil, func(*txn.Tx) error { panic("own") })
	})
}

// An Update that commits on the leader doesn't need a separate confirmation round.
func TestLeaderNeedsNoReadIndexForWriteTransaction(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		before := c.readRounds(leader)

		for range 20 {
			_, err := c.node(leader).Update(context.Background(), engine.DedupID{}, nil, func(tx *txn.Tx) error {
				tx.Get("k")
				tx.Change(kv.Change{Kind: kv.ChangePut, Key: []byte("k")})
				return nil
			})
			c.must(err)
		}

		if rounds := c.readRounds(leader) - before; rounds != 0 {
			c.t.Errorf("write transactions on the leader needed %d read-index rounds, want 0", rounds)
		}
	})
}
