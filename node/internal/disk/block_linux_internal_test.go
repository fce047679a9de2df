//go:build linux

package disk

import (
	"testing"

	"golang.org/x/sys/unix"
)

// TestSizeIgnoresPreferredTransferSize checks the same on a real file system, but needs FUSE.
func TestBlocksAreCountedInFragments(t *testing.T) {
	t.Parallel()
	if got := blockBytes(&unix.Statfs_t{Bsize: 1 << 20, Frsize: 4096}); got != 4096 {
		t.Errorf("blockBytes = %d, want 4096", got)
	}
}
