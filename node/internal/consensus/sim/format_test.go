package sim

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

func (c *cluster) stateFormat(host int) uint64 {
	state, _, err := backup.ReadState(bytes.NewReader(c.backup(host)))
	c.must(err)
	return state.Format()
}

// startInFormat starts a cluster whose state cannot get past an old format until n3 is started.
func (c *cluster) startInFormat(format uint64) {
	c.start(0, 1, 2)
	c.awaitPrecisely(slowLimit, "the cluster to be created", func() bool { return c.node(0).Group.Cluster() != "" })
	c.kill(2)
	c.awaitReady(slowLimit, 0, 1)

	if format > c.stateFormat(0) {
		_, err := c.node(c.leader()).Group.CommitAsLeader(c.t.Context(), &kv.Command{Op: kv.OpFormat, Format: format})
		c.must(err)
	}
}

// Nodes use the operations up to kv.FormatShared in any format, so an older one has to store their results.
func TestOldFormatGivesSameResultsBeforeAndAfterItIsRaised(t *testing.T) {
	t.Parallel()
	for _, format := range []uint64{kv.Format8 - 1, kv.Format8} {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) {
			t.Parallel()
			simulateUnstarted(t, options{net: wan, tune: frequentSnapshots}, func(c *cluster) {
				c.startInFormat(format)
				for _, key := range sharedKeys {
					c.must(c.pay(0, key, "first"))
				}
				c.checkRetriesAndLocks(0, 1)

				c.putKeys(0, 30)
				c.awaitSnapshot(0, 30)
				c.awaitSnapshot(1, 30)
				c.kill(0, 1)
				c.start(0, 1)
				c.awaitReady(slowLimit, 0, 1)
				c.checkRetriesAndLocks(0, 1)
				if got := c.stateFormat(0); got != format {
					c.t.Fatalf("format while n3 is down = %d, want %d", got, format)
				}

				c.start(2)
				c.awaitReady(slowLimit, 2)
				c.await(slowLimit, "the format to be raised", func() bool { return c.stateFormat(2) == kv.FormatNewest })
				c.checkRetriesAndLocks(0, 1, 2)
				c.awaitEqualStates(applyLimit)
			})
		})
	}
}

var sharedKeys = []string{"plain", kv.SeriesPrefix + "s:1"}

// pay adds one to a counter, with an idempotency key and a credential that the nodes cannot verify.
func (c *cluster) pay(host int, key, credential string) error {
	_, err := c.node(host).Do(c.t.Context(), engine.Write{
		Txn:     &kv.Txn{Changes: []kv.Change{{Kind: kv.ChangeAdd, Key: []byte("payments"), Delta: 1}}},
		DedupID: engine.DedupID{Key: []byte(key), Scope: []byte(credential), Unverified: true},
	})
	return err
}

// checkRetriesAndLocks checks that no host repeats the payments with sharedKeys, and that each hands an
// expired lock to a waiter on time.
func (c *cluster) checkRetriesAndLocks(hosts ...int) {
	c.t.Helper()
	for _, i := range hosts {
		for _, key := range sharedKeys {
			c.must(c.pay(i, key, "first"))
			c.wantError(c.pay(i, key, "renewed"), engine.ErrKeyReused)
		}
		c.wantValue(i, "payments", fmt.Sprint(len(sharedKeys)))

		start, lock := time.Now(), fmt.Sprint("lock", time.Now().UnixNano())
		_, err := c.node(i).Do(c.t.Context(), engine.Write{Key: []byte(lock), TTL: time.Second})
		c.must(err)
		c.must(c.node(i).AwaitVacancy(c.t.Context(), engine.Waiter{Key: lock}, nil))
		if took := time.Since(start); took < time.Second || took > 1500*ms {
			c.t.Errorf("a lock with a TTL of 1s was free on %s after %v", nodeName(i), took)
		}
	}
}
