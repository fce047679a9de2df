package certs_test

import (
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// A key's mode is not enforced on a read-only volume, where it cannot be changed.
func TestWorldReadableKeyIsAcceptedOnReadOnlyVolume(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(issue(t, "n1"), "n1")
	if err := os.Chmod(dir+"/node.key", 0o644); err != nil {
		t.Fatal(err)
	}

	opened := make(chan error)
	go func() {
		// Never unlock, so that the thread and its mount namespace are destroyed when this
		// goroutine exits.
		runtime.LockOSThread()
		if err := mountReadOnly(dir); err != nil {
			close(opened)
			return
		}
		_, err := certs.Open(dir, certs.Node, fixedClock, zap.NewNop())
		opened <- err
	}()

	err, mounted := <-opened
	if !mounted {
		harness.Skip(t, "mounting requires root")
	}
	if err != nil {
		t.Errorf("world-readable key on a read-only volume was rejected: %v", err)
	}
}

// mountReadOnly makes dir read-only for the calling thread.
func mountReadOnly(dir string) error {
	if err := syscall.Unshare(syscall.CLONE_NEWNS); err != nil {
		return err
	}
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := syscall.Mount(dir, dir, "", syscall.MS_BIND, ""); err != nil {
		return err
	}
	return syscall.Mount("", dir, "", syscall.MS_BIND|syscall.MS_REMOUNT|syscall.MS_RDONLY, "")
}
