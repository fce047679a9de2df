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

// node serves the kernel's requests for a file. Its methods implement the interfaces of go-fuse.
type node struct {
	fs.Inode
	disk *Disk
	file *file // guarded by disk.mu, because Cut replaces that of the root
}

// go-fuse finds these methods at run time, and silently ignores one with a wrong signature.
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
	fs.NodeFsyncer
	fs.NodeStatfser
} = (*node)(nil)

// change passes a change of the file, or of a name in the directory, to Disk.change.
func (n *node) change(ctx context.Context, verb, name string, do func() syscall.Errno) syscall.Errno {
	return n.disk.change(ctx, verb+" "+path.Join(n.Path(n.Root()), name), do)
}

func (f *file) describe(a *fuse.Attr) {
	a.Ino = f.inode
	a.Mode = f.mode
	a.Size = uint64(len(f.data))
	a.Nlink = 1
}

func (n *node) child(ctx context.Context, f *file, out *fuse.EntryOut) *fs.Inode {
	f.describe(&out.Attr)
	return n.NewInode(ctx, &node{disk: n.disk, file: f}, fs.StableAttr{Mode: f.mode & syscall.S_IFMT, Ino: f.inode})
}

// Lookup finds a name in a directory.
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

// Getattr returns the mode and the size.
func (n *node) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	n.file.describe(&out.Attr)
	return 0
}

// Setattr changes the size, and ignores all other attributes.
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
func (n *node) Create(ctx context.Context, name string, _, mode uint32, out *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	child, errno := n.Mknod(ctx, name, mode|syscall.S_IFREG, 0, out)
	return child, nil, openFlags, errno
}

// isFullDir reports whether a name in the directory is that of a directory with files.
func (f *file) isFullDir(name string) bool {
	child := f.names[name]
	return child != nil && len(child.names) > 0
}

// Unlink removes a name.
func (n *node) Unlink(ctx context.Context, name string) syscall.Errno {
	return n.change(ctx, "remove", name, func() syscall.Errno {
		if n.file.isFullDir(name) {
			return syscall.ENOTEMPTY
		}
		n.disk.tree.changeNames(link{n.file, name, nil})
		return 0
	})
}

// Rmdir removes an empty directory.
func (n *node) Rmdir(ctx context.Context, name string) syscall.Errno { return n.Unlink(ctx, name) }

// Rename moves a name, and replaces the target.
func (n *node) Rename(ctx context.Context, name string, to fs.InodeEmbedder, newName string, _ uint32) syscall.Errno {
	return n.change(ctx, "rename", name, func() syscall.Errno {
		dir := to.(*node).file
		if dir.isFullDir(newName) {
			return syscall.ENOTEMPTY
		}
		n.disk.tree.changeNames(link{n.file, name, nil}, link{dir, newName, n.file.names[name]})
		return 0
	})
}

// openFlags lets the page cache outlive a process, as on a real disk. Closing a file needs no request.
const openFlags = fuse.FOPEN_KEEP_CACHE | fuse.FOPEN_NOFLUSH

// Open opens a file.
func (n *node) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, openFlags, 0
}

// Read reads what is not in the kernel's page cache.
func (n *node) Read(_ context.Context, _ fs.FileHandle, b []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	data := n.file.data
	length := copy(b, data[min(int(offset), len(data)):])
	return fuse.ReadResultData(b[:length]), 0
}

// Write changes the contents.
func (n *node) Write(ctx context.Context, _ fs.FileHandle, b []byte, offset int64) (uint32, syscall.Errno) {
	return uint32(len(b)), n.write(ctx, "write", write{int(offset), slices.Clone(b)})
}

func (n *node) write(ctx context.Context, verb string, w write) syscall.Errno {
	return n.change(ctx, verb, "", func() syscall.Errno {
		n.file.write(w)
		return 0
	})
}

// Allocate extends a file. It punches no holes.
func (n *node) Allocate(ctx context.Context, _ fs.FileHandle, offset, length uint64, mode uint32) syscall.Errno {
	if mode != 0 {
		return syscall.EOPNOTSUPP
	}
	return n.change(ctx, "allocate", "", func() syscall.Errno {
		n.file.write(write{offset: max(len(n.file.data), int(offset+length))})
		return 0
	})
}

// maxSyncTime is the longest duration of an fsync. Without one, a cut at a random moment would
// seldom find a write that is not synced.
const maxSyncTime = 2 * time.Millisecond

// Fsync makes the contents of a file, or the names in a directory, durable.
func (n *node) Fsync(ctx context.Context, _ fs.FileHandle, _ uint32) syscall.Errno {
	time.Sleep(rand.N(maxSyncTime))
	if isKilled(ctx) {
		return syscall.EINTR
	}
	return n.change(ctx, "fsync", "", func() syscall.Errno {
		d := n.disk
		if d.failing != nil && d.failing.isSprungBy(n.Path(n.Root())) {
			d.failing = nil
			n.file.dropWrites()
			return syscall.EIO
		}
		d.tree.sync(n.file)
		return 0
	})
}

// isKilled reports whether the process that has sent a request is being killed. Other signals also
// interrupt a request, but bbolt does not expect them to end an fsync.
func isKilled(ctx context.Context) bool {
	caller, ok := fuse.FromContext(ctx)
	if !ok || ctx.Err() == nil {
		return false
	}
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", caller.Pid)) // without it, nothing is pending
	_, rest, _ := strings.Cut(string(status), "SigPnd:")
	var pending uint64
	_, _ = fmt.Sscanf(rest, "%x", &pending)
	return pending&(1<<(syscall.SIGKILL-1)) != 0
}

// Statfs reports a disk of 64 MiB, on which a node uses short segments, but 4 GiB of free space.
func (n *node) Statfs(_ context.Context, out *fuse.StatfsOut) syscall.Errno {
	*out = fuse.StatfsOut{Bsize: 4096, Frsize: 4096, Blocks: 16 << 10, Bfree: 1 << 20, Bavail: 1 << 20, NameLen: 255}
	return 0
}
