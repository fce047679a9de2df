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
