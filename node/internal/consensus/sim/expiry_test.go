package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

// The lock is due in the middle of the burst, which is the last part to expire by itself.
func TestWaiterGetsLockThatIsDueWithinBurst(t *testing.T) {
	t.Parallel()
	simulate(t, options{net: conditions{roundTrip: 50 * ms}}, func(c *cluster) {
		const groups, groupKeys = 60, 1024
		ctx := context.Background()
		n := c.node(c.leader())

		due := time.Now().Add(20 * time.Second)
		for group := range groups {
			_, err := n.Update(ctx, engine.DedupID{}, nil, func(tx *txn.Tx) error {
				ttl := uint64(time.Until(due) + time.Duration(group)*100*time.Microsecond)
				for i := range groupKeys {
					tx.Change(kv.Change{Key: fmt.Appendf(nil, "burst/%d/%d", group, i), TTL: ttl})
				}
				if group == groups/2 {
					tx.Change(kv.Change{Key: []byte("lock"), TTL: ttl})
				}
				return nil
			})
			c.must(err)
		}

		c.must(n.AwaitVacancy(ctx, engine.Waiter{Key: "lock"}, nil))

		left := 0
		c.must(n.ViewLocal(func(tx *txn.Tx) error {
			for range tx.Scan("burst/", "") {
				left++
			}
			return nil
		}))
		if want := groups * groupKeys / 2; left < want {
			c.t.Errorf("the waiter was woken with %d keys of the burst left, want at least %d", left, want)
		}
	})
}

// timeUntilExpiry returns how long it takes for key to disappear from the state on host.
func (c *cluster) timeUntilExpiry(host int, key string) time.Duration {
	c.t.Helper()
	start := time.Now()
	c.await(time.Minute, key+" to expire", func() (gone bool) {
		c.must(c.node(host).ViewLocal(func(tx *txn.Tx) error {
			gone = true
			for range tx.Scan(key, "") {
				gone = false
			}
			return nil
		}))
		return gone
	})
	return time.Since(start)
}

func TestTTLsStopOnlyWhileLeaderRefusesWrites(t *testing.T) {
	t.Parallel()
	const ttl = 10 * time.Second
	for name, tt := range map[string]struct {
		tune     func(*engine.Config)
		wait     func(c *cluster) // starts with the TTL
		min, max time.Duration    // how long the key lasts after that
	}{
		"idle": {wait: func(*cluster) {}, min: ttl - 100*ms, max: ttl + 200*ms},
		"waiting for an fsync": {tune: tolerateHungDisks, max: 200 * ms, wait: func(c *cluster) {
			c.hosts[0].diskHung.Store(true)
			time.Sleep(2 * ttl)
			c.hosts[0].diskHung.Store(false)
		}},
		"refusing writes because of a stalled disk": {min: ttl - 3*diskTimeout, max: ttl, wait: func(c *cluster) {
			c.hosts[0].diskHung.Store(true)
			time.Sleep(2 * ttl)
			c.hosts[0].diskHung.Store(false)
		}},
	} {
		run(t, name, options{nodes: 1, tune: tt.tune}, func(c *cluster) {
			_, err := c.node(0).Do(c.t.Context(), engine.Write{Key: []byte("brief"), TTL: ttl})
			c.must(err)
			tt.wait(c)

			if got := c.timeUntilExpiry(0, "brief"); got < tt.min || got > tt.max {
				c.t.Errorf("the key lasted another %v, want %v to %v", got, tt.min, tt.max)
			}
		})
	}
}
