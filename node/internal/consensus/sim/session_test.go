package sim

import (
	"context"
	"fmt"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/txn"
)

// After two conflicts, a transaction that reads every key blocks all other writes. Session commands
// and ticks don't modify keys, so the leader should still execute them.
func TestRangeLockDoesNotBlockSessionsOrClusterClock(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		ctx := context.Background()
		leader := c.leader()
		n := c.node(leader)

		runs := 0
		_, err := n.Update(ctx, engine.DedupID{}, nil, func(tx *txn.Tx) error {
			for range tx.Scan("", "") {
			}
			tx.Change(kv.Change{Kind: kv.ChangePut, Key: []byte("total")})
			runs++
			if runs <= 2 {
				c.put(leader, fmt.Sprint("k", runs), nil)
				return nil
			}

			b := n.Group.NewBatch()
			c.wantError(b.Add(&kv.Command{Op: kv.OpPut, Key: []byte("k")}), consensus.ErrHeld)
			if err := b.Add(&kv.Command{Op: kv.OpTick}); err != nil {
				c.t.Errorf("a clock tick was rejected while a transaction was blocking writes: %v", err)
			}

			session, err := n.OpenSession(ctx)
			if err != nil {
				return fmt.Errorf("open a session: %w", err)
			}
			c.must(n.RenewSession(ctx, session.ID))
			return n.CloseSession(ctx, session.ID)
		})
		if err != nil {
			c.t.Fatalf("Update: %v", err)
		}
		if runs != 3 {
			c.t.Errorf("the transaction ran %d times, want 3", runs)
		}
	})
}
