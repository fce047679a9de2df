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
		if syscall.Unshare(syscall.CLONE_NEWNS) != nil {
			return
		}
		if syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, "") != nil {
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
	err := syscall.Mount("tmpfs", path, "tmpfs", 0, size(kib))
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
	if err := syscall.Mount("tmpfs", path, "tmpfs", syscall.MS_REMOUNT, size(kib)); err != nil {
		d.t.Fatal("resize the file system: ", err)
	}
}

// UseUpInodes leaves a disk no inode for another file.
func (d *SmallDisks) UseUpInodes(path string) {
	d.t.Helper()
	var st syscall.Statfs_t
	if err := syscall.Statfs(path, &st); err != nil {
		d.t.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", path, "tmpfs", syscall.MS_REMOUNT, fmt.Sprint("nr_inodes=", st.Files-st.Ffree)); err != nil {
		d.t.Fatal("limit the inodes of the file system: ", err)
	}
}

// Leave shrinks a disk so that kib KiB are free.
func (d *SmallDisks) Leave(path string, kib int) {
	d.t.Helper()
	var st syscall.Statfs_t
	if err := syscall.Statfs(path, &st); err != nil {
		d.t.Fatal(err)
	}
	d.Grow(path, int(int64(st.Blocks-st.Bfree)*st.Bsize>>10)+kib)
}

func (d *SmallDisks) unmount() {
	for _, path := range d.paths {
		err := syscall.Unmount(path, 0)
		if err == nil {
			continue
		}
		d.t.Errorf("unmount %s: %v", path, errors.Join(err, syscall.Unmount(path, syscall.MNT_DETACH)))
	}
}
