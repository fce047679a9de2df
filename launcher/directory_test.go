package launcher_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/launcher"
	"github.com/dengine/dengine/launcher/internal/report"
	"github.com/dengine/dengine/test/harness"
)

func TestTwoLaunchersCannotShareSocketOrDataDir(t *testing.T) {
	t.Parallel()
	c := startCluster(t, func(cfg *launcher.Config) { cfg.DataDir = filepath.Join(filepath.Dir(cfg.Socket), "data") })

	err := launch(t, c.cfg).wait()
	wantError(t, "Run with the same socket", err, "in use by another process", "pid "+itoa(os.Getpid()))

	other := newConfig(t)
	other.DataDir = c.cfg.DataDir
	err = launch(t, other).wait()
	wantError(t, "Run with the same data directory", err, "in use by another process")

	if c.stopped() {
		t.Error("the first cluster stopped when a second launcher started, want it to keep running")
	}
	c.leader()
}

func TestClusterKeepsItsSizeAndPortsAcrossRestarts(t *testing.T) {
	t.Parallel()
	c := startCluster(t, func(cfg *launcher.Config) {
		cfg.DataDir = filepath.Join(filepath.Dir(cfg.Socket), "data")
		cfg.Nodes = 5
	})
	c.cancel()
	_ = c.wait()

	for change, wantErr := range map[*launcher.Config]string{
		{Nodes: 3, PortOffset: c.cfg.PortOffset}: "contains a cluster of 5 nodes, not 3",
		{PortOffset: new(*c.cfg.PortOffset + 1)}: "contains a cluster with --port-offset " + itoa(*c.cfg.PortOffset),
	} {
		cfg := c.cfg
		cfg.Nodes, cfg.PortOffset = change.Nodes, change.PortOffset
		wantError(t, "Run with conflicting settings", launch(t, cfg).wait(), wantErr)
	}

	nodeDirCfg := c.cfg
	nodeDirCfg.DataDir = t.TempDir()
	if err := os.WriteFile(filepath.Join(nodeDirCfg.DataDir, "node.json"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	wantError(t, "Run in a node's data directory", launch(t, nodeDirCfg).wait(), "of a single node")

	cfg := c.cfg
	cfg.Nodes = 0 // use the saved size
	restarted := launch(t, cfg)
	harness.Until(t, "the cluster is ready or has stopped", func() bool {
		_, ready := restarted.events.first(0, report.EventReady)
		return ready || restarted.stopped()
	})
	if restarted.stopped() {
		t.Fatalf("restarting the launcher returned %v, want a ready cluster", restarted.err)
	}

	s := restarted.status()
	if len(s.Nodes) != 5 {
		t.Errorf("got %d nodes after the restart, want 5", len(s.Nodes))
	}
	if s.Dir != c.cfg.DataDir {
		t.Errorf("data directory = %q, want %q", s.Dir, c.cfg.DataDir)
	}
	if s.Temporary {
		t.Error("the data directory is reported as temporary, want permanent")
	}
}

// A killed launcher leaves its temporary directory and socket behind. The next run cleans them up.
func TestLauncherRemovesStaleTempDirAndSocket(t *testing.T) {
	t.Parallel()
	staleDir, unrelatedDir, userDir := "", "", ""
	c := startCluster(t, func(cfg *launcher.Config) {
		staleDir = filepath.Join(cfg.TempDir, "dengine-up-123")
		unrelatedDir = filepath.Join(cfg.TempDir, "dengine-up-notes")
		userDir = filepath.Join(cfg.TempDir, "dengine-up-mine") // the --data-dir of a killed launcher
		for _, dir := range []string{staleDir, unrelatedDir, userDir} {
			if err := os.Mkdir(dir, 0o700); err != nil {
				t.Fatal(err)
			}
		}
		for _, file := range []string{
			filepath.Join(staleDir, "dengine-up.lock"),
			filepath.Join(staleDir, "dengine-up.temporary"),
			filepath.Join(userDir, "dengine-up.lock"),
			filepath.Join(userDir, "precious"),
			filepath.Join(staleDir, "n1"),
			filepath.Join(unrelatedDir, "mine"),
		} {
			if err := os.WriteFile(file, []byte("1\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}

		l, err := net.Listen("unix", cfg.Socket)
		if err != nil {
			t.Fatal(err)
		}
		l.(*net.UnixListener).SetUnlinkOnClose(false)
		l.Close()
	})

	if _, err := os.Stat(staleDir); !errors.Is(err, os.ErrNotExist) {
		t.Error("the stale temporary directory was not removed")
	}
	if _, err := os.Stat(unrelatedDir); err != nil {
		t.Error("an unrelated directory was removed")
	}
	if _, err := os.Stat(filepath.Join(userDir, "precious")); err != nil {
		t.Error("a directory specified with --data-dir was removed")
	}
	_ = os.RemoveAll(unrelatedDir)
	_ = os.RemoveAll(userDir)

	// A running cluster's directory must be left alone.
	other := startCluster(t, func(cfg *launcher.Config) { cfg.TempDir = c.cfg.TempDir })
	if _, err := os.Stat(c.status().Dir); err != nil {
		t.Errorf("a running cluster's directory was removed: %v", err)
	}
	other.cancel()
	_ = other.wait()
}

func TestUnsafeSocketPathIsRejected(t *testing.T) {
	t.Parallel()
	cfg := newConfig(t)
	if err := os.WriteFile(cfg.Socket, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}

	wantError(t, "Run with a regular file at the socket path", launch(t, cfg).wait(), "file exists")
	if readFile(t, cfg.Socket) != "precious" {
		t.Error("the file at the socket path was overwritten")
	}

	if err := os.Chmod(filepath.Dir(cfg.Socket), 0o777); err != nil {
		t.Fatal(err)
	}
	wantError(t, "Run with a world-writable socket directory", launch(t, cfg).wait(), "not writable by other users")
}

func TestPortSettingsAreNotSavedIfStartupFails(t *testing.T) {
	t.Parallel()
	cfg := newConfig(t)
	cfg.DataDir = filepath.Join(filepath.Dir(cfg.Socket), "data")
	l, err := net.Listen("tcp", "127.0.0.1:"+itoa(8081+*cfg.PortOffset))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	wantError(t, "Run with a port conflict", launch(t, cfg).wait(), "in use")
	if _, err := os.Stat(filepath.Join(cfg.DataDir, "dengine-up.json")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Stat(dengine-up.json) after a failed start = %v, want ErrNotExist", err)
	}

	// An existing cluster cannot change its ports, so the error must not suggest that.
	state := fmt.Sprintf(`{"names":["n1","n2","n3"],"port_offset":%d}`, *cfg.PortOffset)
	if err := os.WriteFile(filepath.Join(cfg.DataDir, "dengine-up.json"), []byte(state), 0o600); err != nil {
		t.Fatal(err)
	}
	err = launch(t, cfg).wait()
	wantError(t, "Run with an existing cluster", err, "cannot use other ports")
	if err != nil && strings.Contains(err.Error(), "or use other ports") {
		t.Errorf("port conflict error for an existing cluster = %q, want no suggestion to use other ports", err)
	}
}
