package raftlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// openTestWAL opens the log in dir and closes it when the test finishes.
func openTestWAL(t *testing.T, dir string) walLog {
	t.Helper()
	store, err := openWAL(dir, false, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close() })
	return store.(walLog)
}

// dropSegments fills several segments and then deletes every entry except the last. It returns that
// entry's index.
func dropSegments(t *testing.T, store walLog) (last uint64) {
	t.Helper()
	entry := []byte(strings.Repeat("x", 1<<20))
	for last < 150 {
		var batch []*raft.Log
		for range 10 {
			last++
			batch = append(batch, &raft.Log{Index: last, Term: 1, Data: entry})
		}
		if err := store.StoreLogs(batch); err != nil {
			t.Fatal(err)
		}
	}

	if err := store.DeleteRange(1, last-1); err != nil {
		t.Fatal(err)
	}
	return last
}

func globFiles(t *testing.T, dir, pattern string) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// Neither DeleteRange nor later appends should wait for segment files to be deleted. Any leftover
// files are cleaned up at the next startup.
func TestWALSegmentsAreRemovedInTheBackground(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "wal")
	store := openTestWAL(t, dir)
	store.filer.remover.close()

	last := dropSegments(t, store)
	if n := len(globFiles(t, dir, "*"+removedSuffix)); n < 2 {
		t.Fatalf("%d segments are awaiting removal, want at least 2", n)
	}
	if n := len(globFiles(t, dir, "*.wal")); n > 2 {
		t.Errorf("the log still has %d segments, want at most 2", n)
	}

	if err := store.StoreLog(&raft.Log{Index: last + 1, Term: 1, Data: []byte("next")}); err != nil {
		t.Error(err)
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}

	store = openTestWAL(t, dir)
	if leftovers := globFiles(t, dir, "*"+removedSuffix); len(leftovers) > 0 {
		t.Errorf("segments awaiting removal after a restart = %v, want none", leftovers)
	}
	var l raft.Log
	if err := store.GetLog(last+1, &l); err != nil {
		t.Errorf("GetLog(%d): %v", last+1, err)
	} else if string(l.Data) != "next" {
		t.Errorf("entry %d = %q, want %q", last+1, l.Data, "next")
	}
	if first, err := store.FirstIndex(); err != nil || first != last {
		t.Errorf("FirstIndex() = %d, %v; want %d, nil", first, err, last)
	}
}

func TestCompactedSegmentsAreEventuallyRemoved(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "wal")
	dropSegments(t, openTestWAL(t, dir))

	harness.Eventually(t, "segment removal", func() error {
		if leftovers := globFiles(t, dir, "*"+removedSuffix); len(leftovers) > 0 {
			return fmt.Errorf("segments %v still exist", leftovers)
		}
		return nil
	})
}

// A walRemover shrinks files one chunk at a time. Once closed, it should stop after the current
// chunk.
func TestCloseInterruptsRemovalOfLargeSegment(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r, err := newWALRemover(dir)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "a"+removedSuffix)
	const size = 4*disk.ShrinkBytes + 1
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, size)); err != nil {
		t.Fatal(err)
	}

	r.close()
	r.remove(path)

	info, err := os.Stat(path)
	must(t, err)
	if want := int64(size - disk.ShrinkBytes); info.Size() != want {
		t.Errorf("segment size after an interrupted removal = %d, want %d (one chunk removed)", info.Size(), want)
	}
}
