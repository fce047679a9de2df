package storage

import (
	"errors"
	"io"
	"math"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/hashicorp/raft"
)

// A deletion that ran out of space would hold up the log until there is some.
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

// Closing a node waits for it to start, so a start must not wait for space.
func TestWritesOnlyWaitForSpaceOnceRaftRuns(t *testing.T) {
	t.Parallel()
	var running *raft.Raft
	s := openTestStore(t, t.TempDir(), func(c *Config) { c.Raft = func() *raft.Raft { return running } })

	if s.onFull(syscall.ENOSPC) {
		t.Error("a write is retried during startup")
	}
	running = new(raft.Raft)
	if !s.onFull(syscall.ENOSPC) {
		t.Error("a write is not retried while raft runs")
	}
}

func TestGivingUpOnSpaceIsNoRecovery(t *testing.T) {
	t.Parallel()
	for _, background := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := NewDiskWatch(time.Second, func(time.Duration, string) { t.Error("the disk was reported as responding again") })
			_ = w.doLogWrite(raftlog.Write{Background: background}, func() error {
				time.Sleep(time.Minute)
				return raftlog.ErrClosed
			})
		})
	}
}

func TestSpareLeavesAnotherFileAlone(t *testing.T) {
	t.Parallel()
	s := &spare{path: filepath.Join(t.TempDir(), spareFile)}
	must(t, os.WriteFile(s.path, make([]byte, 1<<20), 0o600))

	s.grow(2 << 20)
	s.release()
	info, err := os.Stat(s.path)
	must(t, err)
	if info.Size() != 1<<20 {
		t.Errorf("the file has %d bytes, want %d", info.Size(), 1<<20)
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
