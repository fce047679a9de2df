package engine_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// A follower is killed after it has stored a snapshot of the leader, and before it has restored it.
// The follower's log still ends before the snapshot.
func TestFollowerKilledWhileItInstallsASnapshot(t *testing.T) {
	t.Parallel()
	for _, store := range []engine.LogStore{engine.LogStoreBolt, engine.LogStoreWAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3, timeouts2s, func(cfg *engine.Config) {
				cfg.LogStore = store
				cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = 50, 10, 20*time.Millisecond
			})
			l := c.leader()
			f := c.others(l)[0]
			c.stop(f)
			for i := range 150 {
				if w := c.do("PUT", c.api(l, fmt.Sprint("/kv/", i)), "v"); w.status != 200 {
					t.Fatalf("PUT while the follower is down: got %+v, want 200", w)
				}
			}
			harness.Eventually(t, "a snapshot that the follower lacks", func() error {
				if s := c.nodes[l].Status().Snapshot; s.Index < 60 {
					return fmt.Errorf("%+v", s)
				}
				return nil
			})
			c.stop(l) // the leader takes no more snapshots, and the next leader continues at the end of the follower's log
			// This is the state on disk between raft's calls of SnapshotSink.Close and removeOldLogs.
			src, dst := filepath.Join(c.configs[l].DataDir, "snapshots"), filepath.Join(c.configs[f].DataDir, "snapshots")
			os.RemoveAll(dst)
			if err := os.CopyFS(dst, os.DirFS(src)); err != nil {
				t.Fatal(err)
			}
			c.start(l)
			l = c.leader()
			c.start(f)
			for i := range 30 {
				if w := c.do("PUT", c.api(l, fmt.Sprint("/kv/", i)), "w"); w.status != 200 {
					t.Fatalf("PUT after the follower's restart: got %+v, want 200", w)
				}
			}
			harness.Eventually(t, "the follower to catch up", func() error {
				if err := c.nodes[f].Err(); err != nil {
					t.Fatalf("the follower ended with %v, want it to catch up", err)
				}
				if a, b := c.nodes[l].Status().Applied, c.nodes[f].Status().Applied; a != b {
					return fmt.Errorf("the follower has applied %d entries, and the leader %d", b, a)
				}
				return nil
			})
			c.sameState()
		})
	}
}
