package engine_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// timeouts1h makes raft send no appends without entries, and prevents elections.
func timeouts1h(cfg *engine.Config) {
	timeouts2s(cfg)
	timeouts(cfg, time.Hour)
}

// raft tells followers that an entry is committed only with its next append, here after an hour. A
// read at a follower gets the commit index from the leader, and does not wait for the append.
func TestReadAfterALoneWriteWaitsForNoAppend(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s, func(cfg *engine.Config) { cfg.CommitTimeout = time.Hour })
	l := c.leader()
	for i := range 20 {
		for j, f := range c.others(l) {
			key := fmt.Sprintf("%d-%d", i, j)
			c.put(l, key, "v")
			o := linearizable
			if i%2 == 1 {
				o = engine.ReadOptions{Level: engine.Eventual, MinIndex: c.nodes[l].Report().Applied}
			}
			if got := c.get(f, key, o); got.err != nil || got.value != "v" {
				t.Fatalf("read of %s at %s: got %+v, want the value v", key, c.configs[f].ID, got)
			}
		}
	}
}

// If there are no reads and no other writes, followers ask the leader what is committed. raft's
// next append comes here after minutes.
func TestFollowersLearnOfALoneWrite(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts1h)
	l := c.leader()
	for i := range 5 {
		c.put(l, fmt.Sprint(i), "v")
		want := c.nodes[l].Report().Applied
		for _, f := range c.others(l) {
			harness.Eventually(t, "the write to be applied", func() error {
				if r := c.nodes[f].Report(); r.Applied < want {
					return fmt.Errorf("%s has applied %d of %d", r.ID, r.Applied, want)
				}
				return nil
			})
		}
	}
}
