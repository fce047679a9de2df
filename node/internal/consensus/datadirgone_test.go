package consensus_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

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
			harness.Eventually(t, "a snapshot", func() error {
				if s := c.Nodes[0].Status().Snapshot; s.Index == 0 {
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
