package server_test

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"golang.org/x/sys/unix"
)

// dropCapabilities makes file permissions apply to the calling goroutine, even as root. Its thread
// stays locked, so that no other goroutine reuses it.
func dropCapabilities(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	var none [2]unix.CapUserData
	if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
		t.Fatalf("dropping capabilities: %v", err)
	}
}

// A snapshot that belongs to root would be deleted once the operator had fixed its permissions. The
// lost+found directory of a mount point also belongs to root, but must not stop a new node.
func TestUnreadableSnapshotIsRefusedButLostAndFoundIsNot(t *testing.T) {
	t.Parallel()
	dropCapabilities(t)

	for name, want := range map[string]error{"2-304-1798817933379": os.ErrPermission, "lost+found": nil} {
		path := t.TempDir()
		snapshots := filepath.Join(path, "snapshots")
		if err := os.Mkdir(snapshots, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.Mkdir(filepath.Join(snapshots, name), 0); err != nil {
			t.Fatal(err)
		}

		d, err := datadir.Open(path, "n1")
		if !errors.Is(err, want) {
			t.Errorf("with an unreadable %s, Open returned %v, want %v", name, err, want)
		}
		if err == nil {
			_ = d.Close()
		}
	}
}
