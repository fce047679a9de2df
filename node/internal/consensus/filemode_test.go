package consensus_test

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// Only the owner can read the files of a data directory, including those that raft and the log
// stores create.
func TestFileModes(t *testing.T) {
	t.Parallel()
	for _, store := range []consensus.LogStore{raftlog.Bolt, raftlog.WAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 1, func(cfg *engine.Config) {
				cfg.LogStore, cfg.SnapshotThreshold, cfg.SnapshotInterval = store, 5, 10*time.Millisecond
			})
			for i := range 10 {
				if _, err := clustertest.Put(t.Context(), c.Nodes[0], fmt.Append(nil, i), []byte("v"), engine.Condition{}); err != nil {
					t.Fatal(err)
				}
			}
			harness.Eventually(t, "a snapshot", func() error {
				if s := c.Nodes[0].Status().Snapshot; s.Index == 0 {
					return fmt.Errorf("%+v", s)
				}
				return nil
			})
			c.Stop(0)
			files := 0
			err := filepath.WalkDir(c.Configs[0].DataDir, func(path string, d fs.DirEntry, err error) error {
				if err != nil || d.IsDir() {
					return err
				}
				files++
				info, err := d.Info()
				if err == nil && info.Mode().Perm() != 0o600 {
					t.Errorf("%s has mode %v, want 0600", path, info.Mode())
				}
				return err
			})
			if err != nil || files < 5 {
				t.Errorf("found %d files (%v), want at least 5", files, err)
			}
		})
	}
}
