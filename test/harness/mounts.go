package harness

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
)

// namespaceEnv is the environment variable that marks a process as having been re-executed by
// EnterNamespace.
const namespaceEnv = "DENGINE_TEST_NAMESPACE"

// EnterNamespace re-executes the current program in a private mount namespace, so that no mounts
// are leaked if it is killed. It does nothing if the program is already in that namespace or is not
// permitted to create one. Test calls it automatically; commands should call it at the start of
// main.
func EnterNamespace() {
	if os.Getenv(namespaceEnv) != "" {
		return
	}
	self, err := os.Executable()
	if err != nil {
		return
	}

	failed := make(chan struct{})
	go func() {
		defer close(failed)
		// Only this thread enters the namespace. Leave it locked so that it exits with the
		// goroutine.
		runtime.LockOSThread()
		if unshareMounts() != nil {
			return
		}
		_ = syscall.Exec(self, os.Args, append(os.Environ(), namespaceEnv+"=1")) // only returns on failure
	}()
	<-failed
}

// SmallDisks mounts small in-memory file systems for tests that need to fill a disk. Such tests are
// skipped unless they run as root.
type SmallDisks struct {
	t     Skipper
	paths []string
}

// NewSmallDisks returns an empty set of disks. Call it before starting any process that uses them:
// cleanups run in reverse order, and a disk cannot be unmounted until those processes have exited.
func NewSmallDisks(t Skipper) *SmallDisks {
	t.Helper()
	if os.Geteuid() != 0 {
		Skip(t, "full-disk tests must run as root to mount a file system")
	}
	if os.Getenv(namespaceEnv) == "" {
		Skip(t, "full-disk tests need a mount namespace; either this machine forbids them or TestMain does not call harness.Test")
	}

	t.TempDir() // register its cleanup first so that it runs after unmounting
	d := &SmallDisks{t: t}
	t.Cleanup(d.unmount)
	return d
}

func sizeOption(kib int) string { return fmt.Sprintf("size=%dk", kib) }

// Mount creates the directory at path and mounts a file system of the given size on it.
func (d *SmallDisks) Mount(path string, kib int) {
	d.t.Helper()
	if err := os.MkdirAll(path, 0o755); err != nil {
		d.t.Fatal(err)
	}

	err := mountTmpfs(path, sizeOption(kib))
	if errors.Is(err, syscall.EPERM) || errors.Is(err, syscall.EACCES) {
		Skip(d.t, "full-disk tests need to mount a file system, which this machine does not allow:", err)
	}
	if err != nil {
		d.t.Fatal("mount a small file system: ", err)
	}
	d.paths = append(d.paths, path)
}

// Resize changes a disk's size, which is given in KiB.
func (d *SmallDisks) Resize(path string, kib int) {
	d.t.Helper()
	d.remount(path, sizeOption(kib))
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
	return remountTmpfs(path, sizeOption(128)) == nil && d.stat(path).Blocks > before
}

func (d *SmallDisks) stat(path string) (st syscall.Statfs_t) {
	d.t.Helper()
	if err := syscall.Statfs(path, &st); err != nil {
		d.t.Fatal(err)
	}
	return st
}

// ExhaustInodes lowers a disk's inode limit so that no more files can be created.
func (d *SmallDisks) ExhaustInodes(path string) {
	d.t.Helper()
	st := d.stat(path)
	d.remount(path, fmt.Sprint("nr_inodes=", st.Files-st.Ffree))
}

// LeaveFree shrinks a disk until only the given number of KiB is free.
func (d *SmallDisks) LeaveFree(path string, kib int) {
	d.t.Helper()
	st := d.stat(path)
	d.Resize(path, int(int64(st.Blocks-st.Bfree)*int64(st.Bsize)>>10)+kib)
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
