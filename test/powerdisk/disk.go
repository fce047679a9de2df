// Package powerdisk provides an in-memory FUSE file system that simulates power cuts.
//
// A cut preserves what POSIX guarantees: each file's contents as of its last fsync, and each
// directory's entries as of the directory's last fsync. A random subset of later changes also
// survives. Writes are torn at sector boundaries and may be reordered, but renames are atomic.
//
// The process that mounts a disk also serves it, so it must not mmap files on that disk. Run the
// code under test in separate processes.
package powerdisk

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// Size is the capacity that a Disk reports, in bytes.
const Size = 4 << 30

// A Disk is a mounted file system. Its methods are safe for concurrent use.
type Disk struct {
	path string
	root *node
	free atomic.Uint64 // see SetFree

	mu            sync.Mutex // guards the fields below and every file
	tree          tree
	thawed        chan struct{}  // non-nil while frozen; closed by Thaw
	freezeTrigger *trigger       // set by FreezeAt
	failTrigger   *trigger       // set by FailSync
	closePattern  *regexp.Regexp // set by FailClose
}

// A trigger selects a future disk operation.
type trigger struct {
	pattern            *regexp.Regexp // if nil, every operation matches
	skip               int
	countAllAfterMatch bool // after the first match, every operation counts towards skip
}

// New mounts an empty disk on a temporary directory. Call it before setting up the processes that
// use the disk. Cleanups run in reverse order, so the disk is then unmounted after they exit.
func New(t harness.T) *Disk {
	t.Helper()
	d, err := mount(t)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// SkipWithoutFUSE skips the test if the current user cannot mount and unmount a FUSE file system.
func SkipWithoutFUSE(t harness.Skipper) {
	t.Helper()
	if _, err := mount(t); err != nil {
		harness.Skip(t, err)
	}
}

func mount(t harness.T) (*Disk, error) {
	if harness.FUSEOutlivesUnmount(t) {
		return nil, errors.New("power cuts need FUSE, but this kernel does not disconnect a FUSE server at unmount")
	}

	d := &Disk{path: t.TempDir()}
	d.root = &node{disk: d, file: d.tree.newFile(syscall.S_IFDIR | 0o755)}
	d.SetFree(Size)

	cacheTimeout := time.Hour // safe because only Cut modifies files behind the kernel's back
	server, err := serve(d.path, d.root, &fs.Options{
		EntryTimeout: &cacheTimeout,
		AttrTimeout:  &cacheTimeout,
		UID:          uint32(os.Getuid()),
		GID:          uint32(os.Getgid()),
		MountOptions: fuse.MountOptions{
			DirectMount:              true, // non-root users still need fusermount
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
		// When another test forks, the child holds copies of our file descriptors until it execs,
		// which keeps the mount busy. Unmount gives up after about 100 ms, so retry it.
		err := server.Unmount()
		for deadline := time.Now().Add(harness.WaitTimeout); err != nil && time.Now().Before(deadline); {
			err = server.Unmount()
		}
		if err != nil {
			t.Errorf("unmount %s: %v", d.path, errors.Join(err, harness.ForceUnmount(d.path)))
		}
	})
	return d, nil
}

// serve is like fs.Mount, but is safe to call while other goroutines are starting processes.
func serve(path string, root *node, options *fs.Options) (*fuse.Server, error) {
	server, err := fuse.NewServer(fs.NewNodeFS(root, options), path, &options.MountOptions)
	if err != nil {
		return nil, err
	}
	go server.Serve()

	// WaitMount briefly opens a file on the disk, without openFlags. A child that inherited it and
	// closed it before exec would wait for us to flush it. If the garbage collector is waiting for
	// that fork, the whole process hangs, including the test timeout. See "Deadlocks" in package fs.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return server, server.WaitMount()
}

// Path returns the mount point.
func (d *Disk) Path() string { return d.path }

// SetFree sets the number of bytes that the disk reports as free. Writes succeed regardless.
func (d *Disk) SetFree(bytes uint64) { d.free.Store(bytes) }

// Contents returns a copy of the file at the given path under the mount point, or nil if there is no
// such file. Unlike os.ReadFile, it is safe to call while the disk is frozen. A read through the kernel
// can wait forever for a page that is locked by a frozen write, or by memory compaction behind one.
func (d *Disk) Contents(path string) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()

	f := d.root.file
	for name := range strings.SplitSeq(strings.TrimPrefix(path, d.path+"/"), "/") {
		if f = f.names[name]; f == nil {
			return nil
		}
	}
	return slices.Clone(f.data)
}

// Freeze blocks all modifications until Cut or Thaw is called. A blocked operation has no effect if
// its process is killed in the meantime.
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

// FreezeAt arranges for the disk to freeze just before the first operation that matches the regular
// expression pattern, or skip operations after that. Operations are matched as a verb followed by a
// relative path, such as "fsync data/votes". The verbs are create, write, truncate, allocate,
// punch, fsync, rename and remove. A write also has its offset, as in "write 0 data/votes".
func (d *Disk) FreezeAt(pattern string, skip int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.freezeTrigger = &trigger{pattern: regexp.MustCompile(pattern), skip: skip, countAllAfterMatch: true}
}

// Frozen reports whether the disk is frozen.
func (d *Disk) Frozen() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.thawed != nil
}

// Thaw undoes Freeze and FreezeAt without losing any data. If a process was killed while the disk
// was frozen, its unsynced changes remain visible but can still be lost by a later Cut.
func (d *Disk) Thaw() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.thawed != nil {
		close(d.thawed)
	}
	d.thawed = nil
	d.freezeTrigger = nil
}

// FailSync makes one fsync fail for a file whose path matches the regular expression pattern. The
// first skip matching calls still succeed. As on Linux, the writes since the previous fsync are
// lost but remain in the kernel's page cache.
func (d *Disk) FailSync(pattern string, skip int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failTrigger = &trigger{pattern: regexp.MustCompile(pattern), skip: skip}
}

// FailClose makes close fail with EIO for every non-empty file whose path matches the regular
// expression pattern, like a network file system that cannot upload the file. Writes and fsyncs
// still succeed, and files that are already open are not affected.
//
// Only other processes may open a matching file, or this one can deadlock; see serve.
func (d *Disk) FailClose(pattern string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closePattern = regexp.MustCompile(pattern)
}

// Sync makes all changes durable, simulating the kernel's background writeback.
func (d *Disk) Sync() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.tree.syncAll(d.root.file)
}

// Loss describes what happens to unsynced changes in a power cut. With the zero value, they are all
// lost.
type Loss struct {
	Keep        float64 // probability that each sector, size change or directory entry survives
	SectorBytes int     // defaults to 512
	Seed        uint64
}

// RandomLoss returns a Loss that discards anywhere from almost none to all of the unsynced changes.
func RandomLoss(r *rand.Rand) Loss {
	keep := []float64{0, 0.5, 0.5, 0.9, 0.99}
	sectors := []int{512, 4096}
	return Loss{keep[r.IntN(len(keep))], sectors[r.IntN(len(sectors))], r.Uint64()}
}

// Cut simulates a power cut and brings the disk back online. All processes using the disk must have
// exited.
func (d *Disk) Cut(loss Loss) {
	d.mu.Lock()
	d.root.file = d.tree.afterCut(d.root.file, loss)
	d.failTrigger = nil
	d.mu.Unlock()

	// Every file now has a new inode number, so invalidating the top-level entries makes everything
	// in the kernel's cache unreachable.
	for name := range d.root.Children() {
		d.root.RmChild(name)
		_ = d.root.NotifyEntry(name) // fails if the kernel has already dropped the entry
	}
	d.Thaw()
}

// change waits until the disk is not frozen, then calls do with d.mu held.
func (d *Disk) change(ctx context.Context, op string, do func() syscall.Errno) syscall.Errno {
	d.mu.Lock()
	if d.freezeTrigger != nil && d.freezeTrigger.fires(op) {
		d.freeze()
	}

	for d.thawed != nil {
		thawed := d.thawed
		d.mu.Unlock()
		select {
		case <-thawed:
		case <-ctx.Done(): // the kernel interrupts the request if the caller receives a signal
			return syscall.EINTR
		}
		d.mu.Lock()
	}

	defer d.mu.Unlock()
	return do()
}

// fires advances the trigger past op and reports whether op is the selected operation.
func (t *trigger) fires(op string) bool {
	if t.pattern != nil && !t.pattern.MatchString(op) {
		return false
	}
	if t.countAllAfterMatch {
		t.pattern = nil
	}
	t.skip--
	return t.skip < 0
}
