package consensus_test

import (
	"errors"
	"fmt"
	"io/fs"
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

func TestDataDirIsGuarded(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	reject := func(what string, cfg engine.Config, want ...string) {
		t.Helper()
		n, err := clustertest.Open(cfg, clustertest.Quiet(t))
		if err == nil {
			n.Close()
			t.Errorf("%s: Open succeeded, want an error", what)
			return
		}
		for _, s := range want {
			if !strings.Contains(err.Error(), s) {
				t.Errorf("%s: the error %q does not contain %q", what, err, s)
			}
		}
	}
	reject("in use", c.Configs[0], "is in use by process "+fmt.Sprint(os.Getpid()))
	c.Stop(0)
	other := c.Configs[0]
	other.DataDir = c.Configs[1].DataDir
	c.Stop(1)
	reject("another node's", other, "belongs to node n2, not n1")
	other = c.Configs[0]
	other.LogStore = otherStore(consensus.DefaultLogStore)
	reject("with another log store", other, fmt.Sprintf("stores its log in %s, not %s", consensus.DefaultLogStore, other.LogStore))
	log := map[consensus.LogStore]string{raftlog.Bolt: "raft.db", raftlog.WAL: "wal"}[consensus.DefaultLogStore]
	if err := os.RemoveAll(filepath.Join(c.Configs[0].DataDir, log)); err != nil {
		t.Fatal(err)
	}
	reject("without its log", c.Configs[0], log)
	if err := os.Remove(filepath.Join(c.Configs[1].DataDir, "node.json")); err != nil {
		t.Fatal(err)
	}
	reject("without its identity", c.Configs[1], "has a log but no", "node.json")
}

func otherStore(s consensus.LogStore) consensus.LogStore {
	if s == raftlog.Bolt {
		return raftlog.WAL
	}
	return raftlog.Bolt
}

// If the settings name no log store, an existing data directory keeps its log store, and a new one
// gets the default.
func TestDirectoryKeepsItsLogStore(t *testing.T) {
	t.Parallel()
	kept := otherStore(consensus.DefaultLogStore)
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.LogStore = kept })
	c.Stop(0)
	c.Configs[0].LogStore = ""
	c.Start(0)
	if got := c.Nodes[0].Status().Log.Store; got != string(kept) {
		t.Errorf("the log store is %s, want %s as before", got, kept)
	}
	if got := startCluster(t, 1).Nodes[0].Status().Log.Store; got != string(consensus.DefaultLogStore) {
		t.Errorf("a new directory has %s, want %s", got, consensus.DefaultLogStore)
	}
}

// If files of a running node are deleted or replaced, its writes succeed but are lost. The node
// must stop, and name the missing file.
func TestNodeEndsWhenItsFilesAreGone(t *testing.T) {
	t.Parallel()
	for _, s := range []struct {
		what, missing string
		store         consensus.LogStore
		take          func(dir string) error
	}{
		{"removed", "LOCK", raftlog.WAL, func(dir string) error { return os.RemoveAll(dir) }},
		{"moved away", "LOCK", raftlog.Bolt, func(dir string) error { return os.Rename(dir, dir+".away") }},
		{"another directory in its place", "LOCK was replaced by another file", raftlog.WAL, func(dir string) error {
			if err := os.Rename(dir, dir+".away"); err != nil {
				return err
			}
			sockets, _ := filepath.Glob(filepath.Join(dir+".away", "*.sock")) // CopyFS fails on sockets
			for _, socket := range sockets {
				if err := os.Remove(socket); err != nil {
					return err
				}
			}
			return os.CopyFS(dir, os.DirFS(dir+".away"))
		}},
		{"without the votes", "votes", raftlog.WAL, func(dir string) error { return os.Remove(filepath.Join(dir, "votes")) }},
		{"without the log", "raft.db", raftlog.Bolt, func(dir string) error { return os.Remove(filepath.Join(dir, "raft.db")) }},
		{"without a segment of the log", ".wal", raftlog.WAL, func(dir string) error {
			segments, err := filepath.Glob(filepath.Join(dir, "wal", "*.wal"))
			if err != nil || len(segments) != 1 {
				return fmt.Errorf("%v, %w", segments, err)
			}
			return os.Remove(segments[0])
		}},
		{"without its snapshots", "state.bin", raftlog.WAL, func(dir string) error { return os.RemoveAll(filepath.Join(dir, "snapshots")) }},
	} {
		t.Run(s.what, func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 1, func(cfg *engine.Config) {
				cfg.LogStore = s.store
				cfg.SnapshotThreshold, cfg.SnapshotInterval = 20, 10*time.Millisecond // exactly one snapshot, because a second one would restore the directory
			})
			for i := range 30 {
				c.Put(0, fmt.Sprint("k", i), "v")
			}
			harness.Eventually(t, "a complete snapshot", func() error {
				if s := c.Nodes[0].Status().Snapshot; s.Took == "" { // Index is set as soon as the files exist
					return fmt.Errorf("%+v", s)
				}
				return nil
			})
			n, dir := c.Nodes[0], c.Configs[0].DataDir
			if err := s.take(dir); err != nil {
				t.Fatal(err)
			}
			select {
			case <-n.Done():
			case <-time.After(harness.Patience):
				t.Fatal("the node continues to run")
			}
			if err := n.Err(); err == nil || !strings.Contains(err.Error(), s.missing) || !strings.Contains(err.Error(), dir) {
				t.Errorf("the node stopped with %v, want an error that names %s", err, s.missing)
			}
		})
	}
}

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
