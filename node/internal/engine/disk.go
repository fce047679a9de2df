package engine

import (
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/storage"
)

// Reasons why a node cannot use its disk.
var (
	// ErrDiskStuck means that a write to the log has taken longer than Config.DiskTimeout so far.
	ErrDiskStuck = storage.ErrDiskStuck
	// ErrNoRoom means that the disk has no room for more log entries until the next snapshot is
	// written.
	ErrNoRoom = storage.ErrNoRoom
)

// entryDiskBytes returns the disk space that the largest log entry needs, with a reserve.
func (c Config) entryDiskBytes() uint64 { return uint64(max(c.MaxEntryBytes, c.MaxValueBytes)) + 1<<20 }

// watchDir ends the node if files of the data directory were deleted or replaced. Otherwise, the
// node would continue to write to files that no longer exist.
func (n *Node) watchDir(w *datadir.Watch) {
	err := w.Run(n.ctx, func() []datadir.File {
		files := []datadir.File{{Name: peer.StartsFile, MayBeNew: true}}
		if n.hasRaft.Load() {
			files = append(files, n.store.Files()...)
		}
		return files
	})
	if err == nil {
		return
	}
	if n.hasRaft.Load() {
		n.store.Disk.Fail(err)
	}
	n.Fail(err)
}
