//go:build linux

package storage

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"
)

// The previous snapshot should be shrunk incrementally, unless its file is still in use or the new
// snapshot fails.
func TestPreviousSnapshotIsFreedIncrementally(t *testing.T) {
	t.Parallel()
	state := bytes.Repeat([]byte("x"), 2*disk.ShrinkBytes)
	for _, scenario := range []string{"not in use", "open reader", "hard link", "failed snapshot"} {
		t.Run(scenario, func(t *testing.T) {
			t.Parallel()
			store, first := openSink(t)
			must(t, WriteSnapshot(first, bytes.NewReader(state)))
			path := filepath.Join(store.path, first.ID(), snapshotState)
			requireLeases(t, path)
			// O_PATH lets us check the size without counting as a reader.
			watcher, err := os.OpenFile(path, unix.O_PATH, 0)
			must(t, err)
			defer watcher.Close()

			index := uint64(8)
			switch scenario {
			case "open reader":
				_, reader, err := store.Open(first.ID())
				must(t, err)
				defer reader.Close()
			case "hard link":
				must(t, os.Link(path, filepath.Join(t.TempDir(), "link")))
			case "failed snapshot":
				index = 6 // fails because it is older than the first snapshot
			}

			second, err := store.Create(raft.SnapshotVersionMax, index, 1, raft.Configuration{}, 1, nil)
			must(t, err)
			err = WriteSnapshot(second, bytes.NewReader(nil))
			if wantErr := index == 6; (err != nil) != wantErr {
				t.Fatalf("WriteSnapshot at index %d returned %v (error expected: %v)", index, err, wantErr)
			}

			info, err := watcher.Stat()
			must(t, err)
			if intact, want := info.Size() > int64(len(state)), scenario != "not in use"; intact != want {
				t.Errorf("previous snapshot is intact = %v, want %v (its file has %d bytes; %d bytes of data were written)",
					intact, want, info.Size(), len(state))
			}
			wantNoFiles(t, store, "*"+partialSuffix)
		})
	}
}

// requireLeases skips the test unless we can take a write lease on a file that is also open with
// O_PATH.
func requireLeases(t *testing.T, path string) {
	t.Helper()
	for _, flag := range []int{unix.O_PATH, unix.O_WRONLY} {
		f, err := os.OpenFile(path, flag, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil && flag == unix.O_WRONLY {
			harness.Skip(t, "file leases are not available:", err)
		}
	}
}
