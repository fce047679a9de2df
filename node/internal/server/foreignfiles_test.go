package server_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/test/harness"
)

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func plant(t *testing.T, dir, name, text string) {
	t.Helper()
	path := filepath.Join(dir, name)
	mustSucceed(t, os.MkdirAll(filepath.Dir(path), 0o700))
	mustSucceed(t, os.WriteFile(path, []byte(text), 0o600))
}

func contents(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	mustSucceed(t, err)
	return string(text)
}

// wantKept checks that some file under dir contains text.
func wantKept(t *testing.T, dir, text string) {
	t.Helper()
	found := false
	mustSucceed(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() && contents(t, path) == text {
			found = true
		}
		return err
	}))
	if !found {
		t.Errorf("the file that contained %.30q was deleted or overwritten", text)
	}
}

// startAndStop runs the node until it leads its cluster, and returns the cluster's ID.
func startAndStop(t *testing.T, cfg engine.Config, ports server.Config) string {
	t.Helper()
	s, err := server.Open(cfg, ports, nil)
	mustSucceed(t, err)
	defer func() { mustSucceed(t, s.Close()) }()

	harness.Eventually(t, "the node to lead", func() error { return s.Node.Group.Check(consensus.Leading) })
	mustSucceed(t, admin.NewClient(cfg.DataDir, nil).Members(t.Context(), nil))
	return s.Node.Group.Cluster()
}

func recoverNode(t *testing.T, cfg engine.Config) error {
	s, err := recovery.OpenSurvivor(cfg, nil)
	if err != nil {
		return err
	}
	defer s.Close()
	_, err = s.Recover(t.Context())
	return err
}

func TestUsersFilesInDataDirectoryAreKept(t *testing.T) {
	t.Parallel()
	for _, name := range []string{
		"successor", "successor/plan", "successor/LOCK", "successor.tmp/plan", "LOCK", "node.json.part", "admin.sock", "kv.sock",
		"snapshots/report.tmp", "snapshots/report.tmp/a", "snapshots/previous.tmp", "snapshots/previous.tmp/a",
		"snapshots/2026-12-31/a", "snapshots/2026-12-31.tmp", "snapshots/2026-12-31.tmp/a", "snapshots/lost+found/a",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const text = "mine"
			cfg, ports := loneNode(t.TempDir())
			plant(t, cfg.DataDir, name, text)

			startAndStop(t, cfg, ports)
			startAndStop(t, cfg, ports)
			if got := contents(t, filepath.Join(cfg.DataDir, name)); got != text {
				t.Errorf("after two starts, the file contains %q, want %q", got, text)
			}

			// These commands may refuse the directory.
			_ = recoverNode(t, cfg)
			wantKept(t, cfg.DataDir, text)
			startAndStop(t, cfg, ports)

			cfg.DataDir = t.TempDir()
			plant(t, cfg.DataDir, name, text)
			_ = recoverNode(t, cfg)
			_, _ = recovery.RestoreCopy(t.Context(), cfg, strings.NewReader(`{"key":"a","value":"1"}`), nil)
			wantKept(t, cfg.DataDir, text)
		})
	}
}

func TestAnotherNodesDirectoryNamedSuccessorIsNotInstalled(t *testing.T) {
	t.Parallel()
	cfg, ports := loneNode(t.TempDir())
	cluster := startAndStop(t, cfg, ports)
	other := cfg
	other.DataDir = filepath.Join(cfg.DataDir, "successor")
	state := restoreSnapshot(t, other)

	if got := startAndStop(t, cfg, ports); got != cluster {
		t.Errorf("the node belongs to cluster %s, want %s", got, cluster)
	}
	if err := recoverNode(t, cfg); err == nil || !strings.Contains(err.Error(), other.DataDir) {
		t.Errorf("recover returned %v, want an error that names %s", err, other.DataDir)
	}
	if _, err := os.Stat(state); err != nil {
		t.Errorf("the other node's snapshot was not kept: %v", err)
	}
}

func TestOwnLeftoversAreRemoved(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ name, text string }{
		{"successor/LOCK", "4711\n"},
		{".dengine-successor/snapshots/1-2-1798817933380/state.bin", "state"},
		{"snapshots/2-305-1798817933380.tmp/state.bin", "dengine snap"},
		{"snapshots/previous.tmp", "dengine snapshot 1 {}\n"},
		{"snapshots/previous.tmp", ""},
	} {
		cfg, ports := loneNode(t.TempDir())
		startAndStop(t, cfg, ports)
		plant(t, cfg.DataDir, tt.name, tt.text)

		startAndStop(t, cfg, ports)

		if _, err := os.Stat(filepath.Join(cfg.DataDir, tt.name)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Stat(%s) = %v, want the file to be gone", tt.name, err)
		}
		mustSucceed(t, recoverNode(t, cfg))
	}
}

// moveSnapshotInto moves another cluster's snapshot into dir, and returns its state.
func moveSnapshotInto(t *testing.T, dir, backup string) string {
	t.Helper()
	other, _ := loneNode(t.TempDir())
	_, err := recovery.RestoreCopy(t.Context(), other, strings.NewReader(backup), nil)
	mustSucceed(t, err)
	states, _ := fs.Glob(os.DirFS(other.DataDir), "snapshots/*/state.bin")
	state := contents(t, filepath.Join(other.DataDir, states[0]))

	snapshot := filepath.Dir(states[0])
	mustSucceed(t, os.MkdirAll(filepath.Join(dir, "snapshots"), 0o700))
	mustSucceed(t, os.Rename(filepath.Join(other.DataDir, snapshot), filepath.Join(dir, snapshot)))
	return state
}

// createIdentity leaves the data directory as that of a node that is waiting for its peers.
func createIdentity(t *testing.T, cfg engine.Config) {
	t.Helper()
	d, err := datadir.Open(cfg.DataDir, cfg.Name)
	mustSucceed(t, err)
	mustSucceed(t, d.Close())
}

// wantFailure checks that the node stops with an error containing want.
func wantFailure(t *testing.T, cfg engine.Config, ports server.Config, want string) {
	t.Helper()
	s, err := server.Open(cfg, ports, nil)
	if err == nil {
		harness.Until(t, "the node stops or leads", func() bool {
			return s.Node.Context().Err() != nil || s.Node.Group.Check(consensus.Leading) == nil
		})
		err = errors.Join(context.Cause(s.Node.Context()), s.Close())
	}
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("the node returned %v, want an error containing %q", err, want)
	}
}

func TestSnapshotThatWasMovedBackIsKept(t *testing.T) {
	t.Parallel()
	const early = `{"dengine_backup":1,"index":1,"term":1}`
	const middle = `{"dengine_backup":1,"index":50,"term":5}`
	const late = `{"dengine_backup":1,"index":900,"term":90}`

	t.Run("before the node has joined", func(t *testing.T) {
		cfg, ports := loneNode(t.TempDir())
		createIdentity(t, cfg)
		state := moveSnapshotInto(t, cfg.DataDir, late)

		startAndStop(t, cfg, ports)
		startAndStop(t, cfg, ports)
		wantKept(t, cfg.DataDir, state)
	})

	t.Run("older than the node's own", func(t *testing.T) {
		cfg, ports := loneNode(t.TempDir())
		_, err := recovery.RestoreCopy(t.Context(), cfg, strings.NewReader(middle), nil)
		mustSucceed(t, err)
		state := moveSnapshotInto(t, cfg.DataDir, early)

		startAndStop(t, cfg, ports)
		wantKept(t, cfg.DataDir, state)
	})

	t.Run("newer than the node's own", func(t *testing.T) {
		cfg, ports := loneNode(t.TempDir())
		_, err := recovery.RestoreCopy(t.Context(), cfg, strings.NewReader(middle), nil)
		mustSucceed(t, err)
		state := moveSnapshotInto(t, cfg.DataDir, late)

		wantFailure(t, cfg, ports, "a snapshot of another cluster")
		wantKept(t, cfg.DataDir, state)
		if entries, _ := os.ReadDir(filepath.Join(cfg.DataDir, "snapshots")); len(entries) != 2 {
			t.Errorf("snapshots = %v, want the node's own one too", entries)
		}
	})

	t.Run("newer than the node's log", func(t *testing.T) {
		cfg, ports := loneNode(t.TempDir())
		startAndStop(t, cfg, ports)
		moveSnapshotInto(t, cfg.DataDir, late)

		if err := recoverNode(t, cfg); err == nil {
			t.Error("recover succeeded, want it to refuse the snapshot")
		}
		wantFailure(t, cfg, ports, "a snapshot of another cluster")
	})
}

func TestLogThatWasMovedBackIsKept(t *testing.T) {
	t.Parallel()
	old, ports := loneNode(t.TempDir())
	cluster := startAndStop(t, old, ports)
	cfg, _ := loneNode(t.TempDir())
	createIdentity(t, cfg)
	moveLog := func(from, to engine.Config) {
		mustSucceed(t, os.Rename(filepath.Join(from.DataDir, "raft.db"), filepath.Join(to.DataDir, "raft.db")))
	}

	moveLog(old, cfg)
	wantFailure(t, cfg, ports, "another node's log")

	moveLog(cfg, old)
	if got := startAndStop(t, old, ports); got != cluster {
		t.Errorf("with its log back, the old node belongs to cluster %s, want %s", got, cluster)
	}
}
