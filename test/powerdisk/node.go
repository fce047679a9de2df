package powerdisk

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// node implements the go-fuse interfaces for a file or directory.
type node struct {
	fs.Inode
	disk *Disk
	file *file // guarded by disk.mu, since Cut replaces the root's file
}

// go-fuse discovers these methods at run time and would silently ignore one with the wrong
// signature.
var _ interface {
	fs.NodeLookuper
	fs.NodeReaddirer
	fs.NodeGetattrer
	fs.NodeSetattrer
	fs.NodeMknoder
	fs.NodeMkdirer
	fs.NodeCreater
	fs.NodeUnlinker
	fs.NodeRmdirer
	fs.NodeRenamer
	fs.NodeOpener
	fs.NodeReader
	fs.NodeWriter
	fs.NodeAllocater
	fs.NodeFlusher
	fs.NodeFsyncer
	fs.NodeStatfser
} = (*node)(nil)

// change calls Disk.change for an operation on n or, if name is not empty, on that entry in n.
func (n *node) change(ctx context.Context, verb, name string, do func() syscall.Errno) syscall.Errno {
	return n.disk.change(ctx, verb+" "+path.Join(n.Path(n.Root()), name), do)
}

func (f *file) fillAttr(a *fuse.Attr) {
	a.Ino = f.inode
	a.Mode = f.mode
	a.Size = uint64(len(f.data))
	a.Nlink = 1
}

func (n *node) child(ctx context.Context, f *file, out *fuse.EntryOut) *fs.Inode {
	f.fillAttr(&out.Attr)
	return n.NewInode(ctx, &node{disk: n.disk, file: f}, fs.StableAttr{Mode: f.mode & syscall.S_IFMT, Ino: f.inode})
}

// Lookup looks up a directory entry.
func (n *node) Lookup(ctx context.Context, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	f := n.file.names[name]
	if f == nil {
		return nil, syscall.ENOENT
	}
	return n.child(ctx, f, out), 0
}

// Readdir lists a directory.
func (n *node) Readdir(context.Context) (fs.DirStream, syscall.Errno) {
	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	var list []fuse.DirEntry
	for name, f := range n.file.names {
		list = append(list, fuse.DirEntry{Name: name, Mode: f.mode, Ino: f.inode})
	}
	return fs.NewListDirStream(list), 0
}

// Getattr returns the file's mode and size.
func (n *node) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	n.file.fillAttr(&out.Attr)
	return 0
}

// Setattr sets the file's size. All other attributes are ignored.
func (n *node) Setattr(ctx context.Context, _ fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	if size, ok := in.GetSize(); ok {
		if errno := n.write(ctx, "truncate", write{offset: int(size)}); errno != 0 {
			return errno
		}
	}
	return n.Getattr(ctx, nil, out)
}

// Mknod creates a file of any type, such as a socket.
func (n *node) Mknod(ctx context.Context, name string, mode, _ uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	var child *fs.Inode
	errno := n.change(ctx, "create", name, func() syscall.Errno {
		f := n.disk.tree.newFile(mode)
		n.disk.tree.changeNames(link{n.file, name, f})
		child = n.child(ctx, f, out)
		return 0
	})
	return child, errno
}

// Mkdir creates a directory.
func (n *node) Mkdir(ctx context.Context, name string, mode uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	return n.Mknod(ctx, name, mode|syscall.S_IFDIR, 0, out)
}

// Create creates and opens a regular file.
func (n *node) Create(
	ctx context.Context, name string, _, mode uint32, out *fuse.EntryOut,
) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	child, errno := n.Mknod(ctx, name, mode|syscall.S_IFREG, 0, out)
	return child, nil, n.openFlags(name), errno
}

// isNonEmptyDir reports whether the named child of f is a non-empty directory.
func (f *file) isNonEmptyDir(name string) bool {
	child := f.names[name]
	return child != nil && len(child.names) > 0
}

// Unlink removes a directory entry.
func (n *node) Unlink(ctx context.Context, name string) syscall.Errno {
	return n.change(ctx, "remove", name, func() syscall.Errno {
		if n.file.isNonEmptyDir(name) {
			return syscall.ENOTEMPTY
		}
		n.disk.tree.changeNames(link{n.file, name, nil})
		return 0
	})
}

// Rmdir removes an empty directory.
func (n *node) Rmdir(ctx context.Context, name string) syscall.Errno { return n.Unlink(ctx, name) }

// Rename moves a directory entry, replacing any existing target.
func (n *node) Rename(ctx context.Context, name string, to fs.InodeEmbedder, newName string, _ uint32) syscall.Errno {
	return n.change(ctx, "rename", name, func() syscall.Errno {
		dir := to.(*node).file
		if dir.isNonEmptyDir(newName) {
			return syscall.ENOTEMPTY
		}
		n.disk.tree.changeNames(link{n.file, name, nil}, link{dir, newName, n.file.names[name]})
		return 0
	})
}

// openFlags returns the flags for opening n or, if name is not empty, that entry in n. They keep the
// page cache across opens, as on a real disk, and skip the flush request on close unless it is
// meant to fail.
func (n *node) openFlags(name string) uint32 {
	if n.failsClose(name) {
		return fuse.FOPEN_KEEP_CACHE
	}
	return fuse.FOPEN_KEEP_CACHE | fuse.FOPEN_NOFLUSH
}

// failsClose reports whether FailClose applies to n or, if name is not empty, to that entry in n.
func (n *node) failsClose(name string) bool {
	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	pattern := n.disk.closePattern
	return pattern != nil && pattern.MatchString(path.Join(n.Path(n.Root()), name))
}

// Open opens a file.
func (n *node) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, n.openFlags(""), 0
}

// Flush is called when a descriptor is closed, and its result is returned by close.
func (n *node) Flush(context.Context, fs.FileHandle) syscall.Errno {
	if !n.failsClose("") {
		return 0
	}

	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	if len(n.file.data) == 0 {
		return 0
	}
	return syscall.EIO
}

// Read serves reads that miss the kernel's page cache.
func (n *node) Read(_ context.Context, _ fs.FileHandle, b []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	data := n.file.data
	length := copy(b, data[min(int(offset), len(data)):])
	return fuse.ReadResultData(b[:length]), 0
}

// Write writes b at offset. The data is not durable until it is synced.
func (n *node) Write(ctx context.Context, _ fs.FileHandle, b []byte, offset int64) (uint32, syscall.Errno) {
	return uint32(len(b)), n.write(ctx, fmt.Sprint("write ", offset), write{int(offset), slices.Clone(b)})
}

func (n *node) write(ctx context.Context, verb string, w write) syscall.Errno {
	return n.change(ctx, verb, "", func() syscall.Errno {
		n.file.write(w)
		return 0
	})
}

// punchHole is FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE; see fallocate(2).
const punchHole = 0x03

// Allocate extends a file or punches a hole in it. A hole is treated as a write of zeros, so any part
// of it can survive a cut.
func (n *node) Allocate(ctx context.Context, _ fs.FileHandle, offset, length uint64, mode uint32) syscall.Errno {
	if mode == punchHole {
		return n.write(ctx, "punch", write{int(offset), make([]byte, length)})
	}
	if mode != 0 {
		return syscall.EOPNOTSUPP
	}
	return n.change(ctx, "allocate", "", func() syscall.Errno {
		n.file.write(write{offset: max(len(n.file.data), int(offset+length))})
		return 0
	})
}

// maxSyncDelay bounds the random delay added to each fsync. If fsync were instant, a randomly timed
// cut would rarely catch an unsynced write.
const maxSyncDelay = 2 * time.Millisecond

// Fsync makes a file's contents or a directory's entries durable.
func (n *node) Fsync(ctx context.Context, _ fs.FileHandle, _ uint32) syscall.Errno {
	time.Sleep(rand.N(maxSyncDelay))
	if callerKilled(ctx) {
		return syscall.EINTR
	}

	return n.change(ctx, "fsync", "", func() syscall.Errno {
		d := n.disk
		if d.failTrigger != nil && d.failTrigger.fires(n.Path(n.Root())) {
			d.failTrigger = nil
			n.file.dropWrites()
			return syscall.EIO
		}
		d.tree.sync(n.file)
		return 0
	})
}

// callerKilled reports whether the calling process has a pending SIGKILL. Other signals also
// interrupt FUSE requests, but bbolt does not expect them to abort an fsync.
func callerKilled(ctx context.Context) bool {
	caller, ok := fuse.FromContext(ctx)
	if !ok || ctx.Err() == nil {
		return false
	}

	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", caller.Pid)) // on error, assume that no signal is pending
	_, rest, _ := strings.Cut(string(status), "SigPnd:")
	var pending uint64
	_, _ = fmt.Sscanf(rest, "%x", &pending)
	return pending&(1<<(syscall.SIGKILL-1)) != 0
}

// Statfs reports the free space that was set with SetFree, whatever the disk contains. Like Docker
// Desktop's shared folders, it prefers transfers (Bsize) that are much larger than a block (Frsize).
func (n *node) Statfs(_ context.Context, out *fuse.StatfsOut) syscall.Errno {
	const block = 4096
	free := n.disk.free.Load() / block
	*out = fuse.StatfsOut{Bsize: 1 << 20, Frsize: block, Blocks: Size / block, Bfree: free, Bavail: free, NameLen: 255}
	return 0
}
