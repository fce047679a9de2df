package engine_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// tooEarly is how long these tests wait for an event that must not happen. It would take about a
// millisecond.
const tooEarly = 300 * time.Millisecond

// toleratesHungDisks lets a leader lead on while its disk hangs, also on a slow machine.
func toleratesHungDisks(cfg *engine.Config) {
	timeouts10s(cfg)
	cfg.DiskTimeout = 10 * harness.Patience
}

// A leader sends entries before they are on its own disk. It acknowledges a write only after that,
// because the disk of one follower is no majority of three.
func TestLeaderRunsAheadOfItsDiskAndAcknowledgesNothing(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, toleratesHungDisks)
	l := c.leader()
	f, down := c.others(l)[0], c.others(l)[1]
	if w := c.do("PUT", c.api(l, "/kv/a"), "v"); w.status != 200 {
		t.Fatalf("PUT at the leader: got %+v, want 200", w)
	}
	c.stop(down)
	before := c.nodes[l].Report().Applied
	release := sync.OnceFunc(c.nodes[l].HangLog())
	defer release()
	n, wrote := c.nodes[l], make(chan error, 1)
	go func() {
		_, err := n.Put(t.Context(), []byte("b"), []byte("v"), engine.Condition{})
		wrote <- err
	}()
	harness.Eventually(t, "the follower to have the entry on disk, and the leader to know it", func() error {
		if have, heard := c.nodes[f].LastIndex(), c.nodes[l].AckedIndex(c.configs[f].ID); have <= before || heard <= before {
			return fmt.Errorf("the follower has %d entries, and the leader knows of %d", have, heard)
		}
		return nil
	})
	select {
	case err := <-wrote:
		t.Fatalf("the write was acknowledged (%v) with the entry on one disk of three", err)
	case <-time.After(tooEarly):
	}
	if now := c.nodes[l].Report().Applied; now != before {
		t.Errorf("the leader has applied entry %d, but entries after %d cannot be committed", now, before)
	}
	release()
	if err := <-wrote; err != nil {
		t.Errorf("the write failed after the disk had recovered: %v", err)
	}
	c.start(down)
	c.leader()
	c.sameState()
}

// If a leader becomes the only voter, it commits this change and all later entries alone. It must
// wait for its own disk.
func TestLeaderThatBecomesTheOnlyVoterWaitsForItsDisk(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, toleratesHungDisks)
	l := c.leader()
	n, other := c.nodes[l], c.configs[c.others(l)[0]].ID
	if err := n.Demote(c.configs[c.others(l)[1]].ID); err != nil {
		t.Fatal(err)
	}
	release := sync.OnceFunc(n.HangLog())
	defer release()
	demoted, wrote := make(chan error, 1), make(chan error, 1)
	go func() { demoted <- n.Demote(other) }()
	go func() {
		_, err := n.Put(t.Context(), []byte("a"), []byte("v"), engine.Condition{})
		wrote <- err
	}()
	select {
	case err := <-demoted:
		t.Fatalf("the demotion was acknowledged (%v), but is not on the disk of the only voter", err)
	case err := <-wrote:
		t.Fatalf("the write was acknowledged (%v), but is not on the disk of a voter", err)
	case <-time.After(tooEarly):
	}
	release()
	for _, done := range []chan error{demoted, wrote} {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

// The only node of a cluster also commits alone.
func TestOnlyNodeWaitsForItsDisk(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, toleratesHungDisks)
	release := sync.OnceFunc(c.nodes[0].HangLog())
	defer release()
	n, wrote := c.nodes[0], make(chan error, 1)
	go func() {
		_, err := n.Put(t.Context(), []byte("a"), []byte("v"), engine.Condition{})
		wrote <- err
	}()
	select {
	case err := <-wrote:
		t.Fatalf("the write was acknowledged (%v), but is on no disk", err)
	case <-time.After(tooEarly):
	}
	release()
	if err := <-wrote; err != nil {
		t.Error(err)
	}
}
