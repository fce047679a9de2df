package harness

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
)

// namespaceVariable is set in the environment of a process that EnterNamespace has started.
const namespaceVariable = "DENGINE_TEST_NAMESPACE"

// EnterNamespace starts this program again in a mount namespace of its own, so that no disk stays
// mounted if the program is killed. Test calls it, and a command calls it first in main. It returns in
// that namespace, or at once if this user cannot create one.
func EnterNamespace() {
	if os.Getenv(namespaceVariable) != "" {
		return
	}
	self, err := os.Executable()
	if err != nil {
		return
	}
	failed := make(chan struct{})
	go func() {
		defer close(failed)
		runtime.LockOSThread() // only this thread is in the namespace, and it ends with the goroutine
		if unshareMounts() != nil {
			return
		}
		_ = syscall.Exec(self, os.Args, append(os.Environ(), namespaceVariable+"=1")) // returns only if it fails
	}()
	<-failed
}

// SmallDisks mounts small file systems in memory on directories of a test. Only root can mount them: the test is
// skipped for other users.
type SmallDisks struct {
	t     Skipper
	paths []string
}

// NewSmallDisks must be called before the test starts programs that use the disks: cleanups run in reverse order, and a
// file system can be unmounted only after these programs have ended.
func NewSmallDisks(t Skipper) *SmallDisks {
	t.Helper()
	if os.Geteuid() != 0 {
		Skip(t, "a test with a full disk mounts a small file system, and only root may do that")
	}
	if os.Getenv(namespaceVariable) == "" {
		Skip(t, "a test with a full disk needs a mount namespace, which this machine does not allow, or TestMain does not call harness.Test")
	}
	t.TempDir() // create it first, so that it is deleted after the disks are unmounted
	d := &SmallDisks{t: t}
	t.Cleanup(d.unmount)
	return d
}

func size(kib int) string { return fmt.Sprintf("size=%dk", kib) }

// Mount creates a directory, and mounts a file system of kib KiB on it.
func (d *SmallDisks) Mount(path string, kib int) {
	d.t.Helper()
	if err := os.MkdirAll(path, 0o755); err != nil {
		d.t.Fatal(err)
	}
	err := mountTmpfs(path, size(kib))
	if errors.Is(err, syscall.EPERM) || errors.Is(err, syscall.EACCES) {
		Skip(d.t, "a test with a full disk mounts a small file system, which this machine does not allow:", err)
	}
	if err != nil {
		d.t.Fatal("mount a small file system: ", err)
	}
	d.paths = append(d.paths, path)
}

// Grow sets the size of a disk to kib KiB.
func (d *SmallDisks) Grow(path string, kib int) {
	d.t.Helper()
	d.remount(path, size(kib))
}

// remount changes a disk's limits, or skips the test if the kernel ignores such changes.
func (d *SmallDisks) remount(path, options string) {
	d.t.Helper()
	if !d.canResize() {
		Skip(d.t, "this kernel cannot change the limits of a mounted tmpfs")
	}
	if err := remountTmpfs(path, options); err != nil {
		d.t.Fatalf("remount %s with %s: %v", path, options, err)
	}
}

// canResize reports whether remounting a scratch disk changes its size.
func (d *SmallDisks) canResize() bool {
	d.t.Helper()
	path := d.t.TempDir()
	d.Mount(path, 64)
	before := d.stat(path).Blocks
	return remountTmpfs(path, size(128)) == nil && d.stat(path).Blocks > before
}

func (d *SmallDisks) stat(path string) (st syscall.Statfs_t) {
	d.t.Helper()
	if err := syscall.Statfs(path, &st); err != nil {
		d.t.Fatal(err)
	}
	return st
}

// UseUpInodes leaves a disk no inode for another file.
func (d *SmallDisks) UseUpInodes(path string) {
	d.t.Helper()
	st := d.stat(path)
	d.remount(path, fmt.Sprint("nr_inodes=", st.Files-st.Ffree))
}

// Leave shrinks a disk so that kib KiB are free.
func (d *SmallDisks) Leave(path string, kib int) {
	d.t.Helper()
	st := d.stat(path)
	d.Grow(path, int(int64(st.Blocks-st.Bfree)*int64(st.Bsize)>>10)+kib)
}

func (d *SmallDisks) unmount() {
	for _, path := range d.paths {
		err := syscall.Unmount(path, 0)
		if err == nil {
			continue
		}
		d.t.Errorf("unmount %s: %v", path, errors.Join(err, ForceUnmount(path)))
	}
}
