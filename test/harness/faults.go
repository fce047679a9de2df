package harness

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
)

// faultList has the active faults of a node built with Options.Faults, one on each line of the file "fault" in its data
// directory (node/internal/disk/storage/faults.go).
type faultList struct {
	mu    sync.Mutex
	lines []string
}

// Fault adds a fault to a node built with Options.Faults, such as "hang" or "error" for its disk. heal removes this
// fault.
func (p *Process) Fault(what string) (heal func()) {
	p.t.Helper()
	p.changeFaults(func(lines []string) []string { return append(lines, what) })
	return func() {
		p.changeFaults(func(lines []string) []string {
			if i := slices.Index(lines, what); i >= 0 {
				lines = slices.Delete(lines, i, i+1)
			}
			return lines
		})
	}
}

// HealFaults removes all faults of the node.
func (p *Process) HealFaults() { p.changeFaults(func([]string) []string { return nil }) }

// Faulty reports whether the node has a fault.
func (p *Process) Faulty() bool {
	p.faults.mu.Lock()
	defer p.faults.mu.Unlock()
	return len(p.faults.lines) > 0
}

func (p *Process) changeFaults(change func(lines []string) []string) {
	p.t.Helper()
	p.faults.mu.Lock()
	defer p.faults.mu.Unlock()
	p.faults.lines = change(p.faults.lines)
	if err := p.writeFaults(); err != nil {
		p.t.Fatalf("faults %q in %s: %v", p.faults.lines, p.Name, err)
	}
}

// SwapData calls change to replace the data directory of a process that does not run. The node keeps its faults.
func (p *Process) SwapData(change func(dir string) error) {
	p.t.Helper()
	p.changeFaults(func(lines []string) []string {
		if err := change(p.Dir); err != nil {
			p.t.Fatalf("replace the data directory of %s: %v", p.Name, err)
		}
		return lines
	})
}

// writeFaults replaces the file by a rename, so that the node never reads a part of it.
func (p *Process) writeFaults() error {
	file := filepath.Join(p.Dir, "fault")
	if len(p.faults.lines) == 0 {
		if err := os.Remove(file); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	half := p.Dir + ".fault"
	if err := os.WriteFile(half, []byte(strings.Join(p.faults.lines, "\n")), 0o600); err != nil {
		return err
	}
	return os.Rename(half, file)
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
