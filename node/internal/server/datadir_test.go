package server_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/server"
	"go.uber.org/zap"
)

// loneNode returns the settings of a one-node cluster.
func loneNode(dataDir string) (engine.Config, server.Config) {
	cfg, ports := engine.DefaultConfig(), server.DefaultConfig()
	cfg.Name, cfg.DataDir, cfg.RaftListen = "n1", dataDir, "127.0.0.1:0"
	cfg.InitialCluster = []consensus.Member{{Name: "n1", Raft: "n1.test:9081"}}
	ports.Listen, ports.HealthListen = "127.0.0.1:0", "127.0.0.1:0"
	return cfg, ports
}

// restoreSnapshot restores a backup into the node's data directory, and returns the path of the
// snapshot's state file.
func restoreSnapshot(t *testing.T, cfg engine.Config) string {
	t.Helper()
	backup := strings.NewReader(`{"key":"colour","value":"blue"}` + "\n")
	if _, err := recovery.RestoreCopy(t.Context(), cfg, backup, zap.NewNop()); err != nil {
		t.Fatal(err)
	}

	snapshots, err := os.ReadDir(filepath.Join(cfg.DataDir, "snapshots"))
	if err != nil {
		t.Fatal(err)
	}
	if len(snapshots) != 1 {
		t.Fatalf("the restored directory has %d snapshots, want 1", len(snapshots))
	}
	return filepath.Join(cfg.DataDir, "snapshots", snapshots[0].Name(), "state.bin")
}

// moveAllButSnapshots moves everything except the snapshot directory from one directory to another.
func moveAllButSnapshots(t *testing.T, from, to string) {
	t.Helper()
	entries, err := os.ReadDir(from)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		t.Fatal(err)
	}

	for _, e := range entries {
		if e.Name() == "snapshots" {
			continue
		}
		if err := os.Rename(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())); err != nil {
			t.Fatal(err)
		}
	}
}

// wantRefused checks that Open fails with an error containing want.
func wantRefused(t *testing.T, cfg engine.Config, ports server.Config, want string) {
	t.Helper()
	s, err := server.Open(cfg, ports, nil)
	if err == nil {
		t.Error("Open succeeded, want it to refuse the directory")
		_ = s.Close()
		return
	}

	if !strings.Contains(err.Error(), want) {
		t.Errorf("Open returned %v, want an error containing %q", err, want)
	}
}

// If mv runs out of room, it moves the small files and leaves the snapshot, which may be the only
// copy of the data.
func TestSnapshotWithoutIdentityIsRefusedAndKept(t *testing.T) {
	t.Parallel()
	cfg, ports := loneNode(filepath.Join(t.TempDir(), "data[1]")) // must not be treated as a glob pattern
	state := restoreSnapshot(t, cfg)
	aside := filepath.Join(t.TempDir(), "aside")
	moveAllButSnapshots(t, cfg.DataDir, aside)

	// systemd restarts a node that fails, so the first attempt must not leave an identity behind.
	for range 2 {
		wantRefused(t, cfg, ports, "has a snapshot but no node.json")
		if _, err := os.Stat(state); err != nil {
			t.Fatalf("the snapshot was not kept: %v", err)
		}
	}

	if err := os.Rename(filepath.Join(cfg.DataDir, "snapshots"), filepath.Join(aside, "snapshots")); err != nil {
		t.Fatal(err)
	}
	s, err := server.Open(cfg, ports, nil)
	if err != nil {
		t.Fatalf("Open after finishing the move: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}

// A node that created its identity without seeing the snapshot would delete it at the next start.
func TestSnapshotIsKeptIfItsDirectoryWasUnreadableAtFirst(t *testing.T) {
	t.Parallel()
	cfg, ports := loneNode(t.TempDir())
	state := restoreSnapshot(t, cfg)
	moveAllButSnapshots(t, cfg.DataDir, filepath.Join(t.TempDir(), "aside"))

	// Link to a disk that is not mounted yet, because permissions would not stop root.
	snapshots := filepath.Join(cfg.DataDir, "snapshots")
	unmounted, mounted := filepath.Join(t.TempDir(), "disk"), filepath.Join(t.TempDir(), "disk")
	if err := os.Rename(snapshots, unmounted); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(mounted, snapshots); err != nil {
		t.Fatal(err)
	}
	wantRefused(t, cfg, ports, snapshots)

	if err := os.Rename(unmounted, mounted); err != nil {
		t.Fatal(err)
	}
	wantRefused(t, cfg, ports, "has a snapshot but no node.json")
	if _, err := os.Stat(state); err != nil {
		t.Errorf("the snapshot was not kept: %v", err)
	}
}

// A restore moves node.json into place last, so an interrupted one also leaves a snapshot without it.
func TestNodeFinishesRestoreThatWasInterruptedAfterSnapshot(t *testing.T) {
	t.Parallel()
	cfg, ports := loneNode(t.TempDir())
	state := restoreSnapshot(t, cfg)
	moveAllButSnapshots(t, cfg.DataDir, filepath.Join(cfg.DataDir, "successor"))

	s, err := server.Open(cfg, ports, nil)
	if err != nil {
		t.Fatalf("Open returned %v, want it to finish the restore", err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}

	if _, err := os.Stat(state); err != nil {
		t.Errorf("the restored snapshot was not kept: %v", err)
	}
}
