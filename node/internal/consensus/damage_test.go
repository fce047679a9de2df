package consensus_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// stoppedNode returns a cluster whose only node was stopped after many writes, with a snapshot and
// later log entries on its disk, and its keys.
func stoppedNode(t *testing.T, store consensus.LogStore) (c *cluster, keys string) {
	c = startCluster(t, 1, func(cfg *engine.Config) {
		cfg.LogStore = store
		cfg.HeartbeatTimeout = 20 * time.Millisecond
		cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = 40, 10, 10*time.Millisecond
	})
	put := func(i int) {
		if w := c.Do("PUT", c.API(0, fmt.Sprint("/kv/", i)), fmt.Sprint("value ", i)); w.Status != 200 {
			t.Fatalf("PUT: got %+v, want 200", w)
		}
	}
	for i := range 200 {
		put(i)
	}
	harness.Eventually(t, "a snapshot, and a log that begins late", func() error {
		s := c.Nodes[0].Status()
		if s.Snapshot.Index < 40 || s.Log.First < 40 {
			put(200)
			return fmt.Errorf("%+v, %+v", s.Snapshot, s.Log)
		}
		return nil
	})
	put(201)
	keys = c.Do("GET", c.API(0, "/kv?limit=1000"), "").Body
	c.Stop(0)
	return c, keys
}

// If a file was truncated or has a flipped bit, the node either has the same keys after its start,
// or does not start and names the file and the way out. This test damages the snapshot and the
// identity; storage/damage_internal_test.go damages the log.
func TestNodeWithDamagedFile(t *testing.T) {
	t.Parallel()
	if harness.Race {
		t.Skip("this test starts a node a hundred times, one after the other: the race detector would see the same start again")
	}
	for _, store := range []consensus.LogStore{raftlog.Bolt, raftlog.WAL} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			c, want := stoppedNode(t, store)
			original := harness.ReadDir(t, c.Configs[0].DataDir)
			rejected, tries := 0, 0
			try := func(name, what string, damage func(path string) error) {
				t.Helper()
				tries++
				cfg := c.Configs[0]
				cfg.DataDir = filepath.Join(t.TempDir(), "n1")
				original.Write(t, cfg.DataDir)
				path := filepath.Join(cfg.DataDir, name)
				if err := damage(path); err != nil {
					t.Fatal(err)
				}
				c.Configs[0] = cfg
				s, err := clustertest.Serve(cfg, clustertest.Quiet(t))
				if err != nil {
					rejected++
					names := filepath.Base(path)
					if filepath.Ext(path) == ".wal" { // raft-wal does not always name the file
						names = "wal"
					}
					for _, want := range []string{names, cfg.DataDir, datadir.AdviceAfterLoss} {
						if !errors.Is(err, datadir.ErrDamaged) || !strings.Contains(err.Error(), want) {
							t.Errorf("%s, %s: the start failed with %v, want ErrDamaged with %q", name, what, err, want)
							break
						}
					}
					return
				}
				c.Nodes[0], c.Servers[0] = s.Node, s
				c.Leader()
				if got := c.Do("GET", c.API(0, "/kv?limit=1000"), "").Body; got != want {
					t.Errorf("%s, %s: the node has the keys %s, want %s", name, what, got, want)
				}
				c.Stop(0)
			}
			for name, file := range original {
				if name == "LOCK" { // this file only names the process that uses the directory
					continue
				}
				size, used := file.Size, int64(len(file.Data))
				for _, cut := range []int64{0, used / 2, used - 1, size - 4096} {
					if cut >= 0 && cut < size {
						try(name, fmt.Sprint("cut to ", cut), func(path string) error { return os.Truncate(path, cut) })
					}
				}
				flips := 6
				if used < 1<<10 {
					flips = 16
				}
				for range flips {
					at, bit := rand.Int64N(max(used, 1)), rand.IntN(8)
					try(name, fmt.Sprintf("bit %d of byte %d", bit, at), func(path string) error { return harness.FlipBit(path, at, bit) })
				}
			}
			t.Logf("%d of %d starts failed", rejected, tries)
		})
	}
}
