package upstream

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// A follower records its own snapshot as the newest, even if it has installed a newer one in the
// meantime. Its last index goes back, so the leader sends its snapshot again. The state is not
// affected.
func TestOwnSnapshotSupersedesNewerOne(t *testing.T) {
	t.Parallel()
	simulate(t, "a b c", func(t *testing.T, c *cluster) {
		follower := c.nodes["c"]
		c.elect("a")
		c.write("a", "owner=alice")
		time.Sleep(time.Second)
		c.partition("c", "a", "b")
		ownIndex := follower.LastIndex()

		follower.state.snapshotWrites.block()
		own := follower.Snapshot()
		c.write("a", "owner=bob")
		c.compact("a")
		c.heal()
		c.waitUntil("c has installed a snapshot", func() bool { return follower.LastIndex() > ownIndex })

		follower.state.snapshotWrites.unblock()
		c.must(own.Error())
		if got := follower.LastIndex(); got != ownIndex {
			t.Errorf("last index after finishing the older snapshot = %d, want %d", got, ownIndex)
		}
		c.wantValue("owner", "bob", "c")

		c.write("a", "later=yes")
		time.Sleep(settleTime)
		c.wantValue("later", "yes", "c")
		if restores := follower.state.restores.Load(); restores != 2 {
			t.Errorf("c installed %d snapshots, want 2", restores)
		}
	}, fileSnapshots)
}

// If the newest snapshot is corrupt, raft logs an error and starts from the previous one. It then
// replays its log, or panics if the log no longer reaches back that far.
func TestCorruptSnapshotFallsBackToOlderOne(t *testing.T) {
	t.Parallel()

	// corruptSecondSnapshot stops the node after two snapshots, and damages the second.
	corruptSecondSnapshot := func(c *cluster, writesBetween int) {
		n := c.nodes["a"]
		c.elect("a")
		c.write("a", "owner=alice")
		c.must(n.Snapshot().Error())
		for range writesBetween {
			c.write("a", "owner=bob")
		}
		c.must(n.Snapshot().Error())
		c.crash("a")

		snapshots, err := n.snapshots.List()
		c.must(err)
		newest := filepath.Join(n.snapshotDir, snapshots[0].ID, "state.bin")
		c.must(os.WriteFile(newest, []byte("garbage"), 0o600))
	}

	run(t, "the log fills the gap", "a", func(t *testing.T, c *cluster) {
		corruptSecondSnapshot(c, 1)
		c.start("a")
		if !strings.Contains(c.nodes["a"].log.String(), "[ERROR] raft: failed to open snapshot") {
			t.Error("raft did not log that it failed to open the snapshot")
		}
		c.elect("a")
		c.must(c.nodes["a"].Barrier(0).Error())
		c.wantValue("owner", "bob", "a")
	}, fileSnapshots)

	run(t, "the log has been compacted", "a", func(t *testing.T, c *cluster) {
		corruptSecondSnapshot(c, 2*trailingLogs)
		defer func() {
			if got := fmt.Sprint(recover()); got != raft.ErrLogNotFound.Error() {
				t.Errorf("NewRaft panicked with %q, want %q", got, raft.ErrLogNotFound)
			}
		}()
		c.start("a")
	}, fileSnapshots)
}
