package command

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/test/harness"
)

// startStalledRestore starts a restore through the node in dir, and waits until the command has
// created its file. The command then waits for input.
func startStalledRestore(t *testing.T, dir string) (cmd *exec.Cmd, file string) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd = exec.CommandContext(t.Context(), self, "restore", "--copy", "--data-dir", dir)
	cmd.Env = append(os.Environ(), "DENGINE_NODE_TEST_AS_PROGRAM=1")
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	harness.Until(t, "the command creates its file", func() bool { return len(handedOver(dir)) > 0 })
	return cmd, filepath.Join(dir, handedOver(dir)[0])
}

func handedOver(dir string) []string {
	names, _ := fs.Glob(os.DirFS(dir), "*"+admin.BackupFile)
	return names
}

func TestRestoreThroughNodeUsesPrivateFile(t *testing.T) {
	n := newSingleNode(t)
	n.start(t, "--initial-cluster-state", "existing")
	owner := os.Getuid()
	if owner == 0 && os.Chown(filepath.Join(n.dir, "node.json"), 4711, -1) == nil { // as if the node had its own user
		owner = 4711
	}

	cmd, file := startStalledRestore(t, n.dir)
	harness.Eventually(t, "the file to be private to the node's user", func() error {
		info, err := os.Stat(file)
		if err != nil {
			return err
		}
		if info.Mode() != 0o600 {
			t.Fatalf("mode = %v, want 0600", info.Mode())
		}
		if uid := info.Sys().(*syscall.Stat_t).Uid; int(uid) != owner {
			return fmt.Errorf("owner = %d, want %d", uid, owner)
		}
		return nil
	})

	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	mustPipeThrough(t, `{"key":"a","value":"1"}`, "restore", "--data-dir", n.dir)
	if left := handedOver(n.dir); len(left) > 0 {
		t.Errorf("the data directory still contains %q", left)
	}
}

// The node can hold a request for a long time while it waits for its peers.
func TestInterruptedRestoreDoesNotTakeNextCommandsFile(t *testing.T) {
	n := newSingleNode(t)
	n.start(t, "--initial-cluster-state", "existing")
	node := admin.NewClient(n.dir, nil)

	// Hold back the first command's request, and interrupt the command.
	ctx, interrupt := context.WithCancel(t.Context())
	requests := make(chan string, 1)
	holder := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		requests <- r.URL.RequestURI()
		interrupt()
	}))
	defer holder.Close()
	src, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer src.Close()
	_ = restoreViaNode(ctx, admin.NewClient(holder.Listener.Addr().String(), nil), n.dir, src, backup.Copy, io.Discard, io.Discard)

	second, file := startStalledRestore(t, n.dir)
	defer func() { _ = second.Wait() }()
	defer second.Process.Kill()
	if err := os.WriteFile(file, []byte(`{"key":"a","value":"1"}`), 0o600); err != nil {
		t.Fatal(err)
	}

	err = node.Do(t.Context(), http.MethodPost, harness.Receive(t, "the first request", requests), nil)
	checkError(t, "the first request", err, "this restore was interrupted")
}

func TestRestoreThroughNodeLeavesUsersBackupFileAlone(t *testing.T) {
	n := newSingleNode(t)
	n.start(t, "--initial-cluster-state", "existing")
	file := filepath.Join(n.dir, admin.BackupFile)
	if err := os.WriteFile(file, []byte(`{"key":"a","value":"1"}`), 0o600); err != nil {
		t.Fatal(err)
	}

	err := admin.NewClient(n.dir, nil).Do(t.Context(), http.MethodPost, admin.PathRestore+"/node.json", nil)
	checkError(t, "a request for another file", err, "not a file that the restore command created")

	if out := mustPipeThrough(t, "", "restore", "--data-dir", n.dir, file); !strings.Contains(out, "new cluster") {
		t.Errorf("output = %q, want it to report a new cluster", out)
	}
	if _, err := os.Stat(file); err != nil {
		t.Errorf("the user's backup was not kept: %v", err)
	}
}
