package storage

import (
	"errors"
	"io"
	"math"
	"testing"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/hashicorp/raft"
)

// A deletion that ran out of space would stop the node.
func TestRunningNodeDoesNotCompactWithoutSpace(t *testing.T) {
	t.Parallel()
	s := openTestStore(t, t.TempDir(), func(c *Config) {
		c.Raft = func() *raft.Raft { return new(raft.Raft) }
		c.MaxEntryBytes = math.MaxUint64 / 2 // makes any disk too full, even the 8 EiB that gVisor reports
	})

	if err := s.compact(); !errors.Is(err, ErrNoSpace) {
		t.Errorf("compact returned %v, want %v", err, ErrNoSpace)
	}
}

// stateFunc is an empty state that calls a function while it is being written.
type stateFunc func()

func (f stateFunc) WriteTo(io.Writer) (int64, error) {
	f()
	return 0, nil
}

func TestLogLeavesRoomForSnapshotWhileItIsMeasured(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		lastNeeded uint64
		wantHeld   bool
	}{
		"snapshot may fit":          {0, true},
		"last snapshot did not fit": {math.MaxUint64, false},
	} {
		s := openTestStore(t, t.TempDir())

		// The state may have grown to fill the disk. gVisor reports 8 EiB of free space, and a log of
		// that size would overflow, so set aside whatever exceeds 1 EiB.
		free := disk.Free(s.cfg.Dir.Path)
		s.reserve += free - min(free, 1<<60)
		s.size.add(1, 1<<61)
		s.Snapshots.neededBytes.Store(tt.lastNeeded)

		var held bool
		must(t, s.Snapshots.checkSpace(stateFunc(func() { held = s.LowOnSpace() })))
		if held != tt.wantHeld {
			t.Errorf("%s: LowOnSpace while measuring = %t, want %t", name, held, tt.wantHeld)
		}
		if s.LowOnSpace() {
			t.Errorf("%s: still low on space after the snapshot turned out to be empty", name)
		}
	}
}
