// Package powerdisk is a disk whose power a test can cut. It is a FUSE file system in memory.
//
// After a cut, the disk has what POSIX guarantees: the contents of a file as of its last fsync, and
// the names in a directory as of the directory's last fsync. Of all later changes, it keeps a random
// part. Writes are torn into sectors, which survive in any order. A rename is atomic.
//
// The process that mounts a disk also serves it, so that process must not map its files into
// memory. Run the code under test in other processes.
package powerdisk

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// Disk is a mounted disk. Its methods are safe for concurrent use.
type Disk struct {
	path string
	root *node

	mu      sync.Mutex // guards what follows, and all files
	tree    tree
	thawed  chan struct{} // nil unless the disk is frozen
	trap    *trap         // nil unless FreezeAt waits for a change
	failing *trap         // nil unless FailSync waits for an fsync
}

// trap selects a future operation.
type trap struct {
	pattern  *regexp.Regexp // nil matches all
	skip     int
	skipsAny bool // after the first match, all operations count
}

// New mounts an empty disk on a temporary directory of t. Call it before the programs that use the
// disk are prepared: cleanups run in reverse order, and the disk is unmounted after they have ended.
func New(t harness.T) *Disk {
	t.Helper()
	d, err := mount(t)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// SkipWithoutFUSE skips a test if this machine or this user cannot mount a disk.
func SkipWithoutFUSE(t harness.Skipper) {
	t.Helper()
	if _, err := mount(t); err != nil {
		harness.Skip(t, err)
	}
}

func mount(t harness.T) (*Disk, error) {
	d := &Disk{path: t.TempDir()}
	d.root = &node{disk: d, file: d.tree.newFile(syscall.S_IFDIR | 0o755)}
	forever := time.Hour // only Cut changes files without the kernel
	server, err := fs.Mount(d.path, d.root, &fs.Options{
		EntryTimeout: &forever,
		AttrTimeout:  &forever,
		UID:          uint32(os.Getuid()),
		GID:          uint32(os.Getgid()),
		MountOptions: fuse.MountOptions{
			DirectMount:              true, // a user other than root needs the program fusermount
			MaxWrite:                 1 << 20,
			DisableXAttrs:            true,
			DisableSplice:            true,
			ExplicitDataCacheControl: true, // see FailSync
		},
	})
	if err != nil {
		return nil, fmt.Errorf("power cuts need FUSE (/dev/fuse, and root or the program fusermount): %w", err)
	}
	t.Cleanup(func() {
		// A child of another test holds copies of this process's descriptors between its fork and its
		// exec, and the disk is busy meanwhile. Each call of Unmount tries only for about 100 ms.
		err := server.Unmount()
		for end := time.Now().Add(harness.Patience); err != nil && time.Now().Before(end); {
			err = server.Unmount()
		}
		if err != nil {
			t.Errorf("unmount %s: %v", d.path, errors.Join(err, harness.ForceUnmount(d.path)))
		}
	})
	return d, nil
}

// Path returns the directory on which the disk is mounted.
func (d *Disk) Path() string { return d.path }

// Freeze stops the disk until Cut or Thaw. Each change blocks, and has no effect if its process is
// killed meanwhile.
func (d *Disk) Freeze() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.freeze()
}

func (d *Disk) freeze() {
	if d.thawed == nil {
		d.thawed = make(chan struct{})
	}
}

// FreezeAt lets the disk freeze before the first change that matches a regular expression, or skip
// changes later. A change is a verb and a path on the disk, as in "fsync data/votes". The verbs are
// create, write, truncate, allocate, fsync, rename and remove.
func (d *Disk) FreezeAt(pattern string, skip int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.trap = &trap{pattern: regexp.MustCompile(pattern), skip: skip, skipsAny: true}
}

// IsFrozen reports whether the disk has stopped.
func (d *Disk) IsFrozen() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.thawed != nil
}

// Thaw undoes Freeze and FreezeAt, and loses nothing. After a SIGKILL at the frozen disk, the next
// process finds the changes that were not synced, and a later Cut can still lose them.
func (d *Disk) Thaw() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.thawed != nil {
		close(d.thawed)
	}
	d.thawed = nil
	d.trap = nil
}

// FailSync makes one fsync fail: the next of a file whose path matches a regular expression, after
// skip such fsyncs. As in Linux, the writes since the last fsync are lost, but the kernel still has
// them in its page cache.
func (d *Disk) FailSync(pattern string, skip int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failing = &trap{pattern: regexp.MustCompile(pattern), skip: skip}
}

// Sync makes all changes durable, as the kernel does after some time.
func (d *Disk) Sync() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.tree.syncAll(d.root.file)
}

// Loss describes what a cut does to the changes that were not synced. The zero value loses all.
type Loss struct {
	Keep        float64 // probability with which each sector, size and name survives
	SectorBytes int     // 0: 512
	Seed        uint64
}

// RandomLoss returns a loss between nothing and everything.
func RandomLoss(r *rand.Rand) Loss {
	keep := []float64{0, 0.5, 0.5, 0.9, 0.99}
	sectors := []int{512, 4096}
	return Loss{keep[r.IntN(len(keep))], sectors[r.IntN(len(sectors))], r.Uint64()}
}

// Cut cuts the power, and switches the disk on again. All processes that used it must have ended.
func (d *Disk) Cut(loss Loss) {
	d.mu.Lock()
	d.root.file = d.tree.afterCut(d.root.file, loss)
	d.failing = nil
	d.mu.Unlock()
	// All files have new inode numbers. Once the kernel has forgotten the names at the top, it cannot
	// reach anything that it has cached.
	for name := range d.root.Children() {
		d.root.RmChild(name)
		_ = d.root.NotifyEntry(name) // fails if the kernel has forgotten the name already
	}
	d.Thaw()
}

// change calls do with the lock held, once the disk is not frozen.
func (d *Disk) change(ctx context.Context, what string, do func() syscall.Errno) syscall.Errno {
	d.mu.Lock()
	if d.trap != nil && d.trap.isSprungBy(what) {
		d.freeze()
	}
	for d.thawed != nil {
		thawed := d.thawed
		d.mu.Unlock()
		select {
		case <-thawed:
		case <-ctx.Done(): // the kernel interrupts a request when its process gets a signal
			return syscall.EINTR
		}
		d.mu.Lock()
	}
	defer d.mu.Unlock()
	return do()
}

// isSprungBy counts an operation, and reports whether it is the selected one.
func (t *trap) isSprungBy(what string) bool {
	if t.pattern != nil && !t.pattern.MatchString(what) {
		return false
	}
	if t.skipsAny {
		t.pattern = nil
	}
	t.skip--
	return t.skip < 0
}
