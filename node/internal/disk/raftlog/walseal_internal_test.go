package raftlog

import (
	"errors"
	"fmt"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/types"
)

// failingMeta is a walMeta whose CommitState can be made to fail.
type failingMeta struct {
	*walMeta
	fails bool
}

func (m *failingMeta) CommitState(s types.PersistentState) error {
	if m.fails {
		return errors.New("no space left on device")
	}
	return m.walMeta.CommitState(s)
}

// openSmallWAL opens a raft-wal log with 4 KiB segments.
func openSmallWAL(t *testing.T, dir string) (*wal.WAL, *failingMeta) {
	t.Helper()
	f, err := newWALFiler(dir, 4<<10)
	if err != nil {
		t.Fatal(err)
	}
	f.remover.close()

	meta := &failingMeta{walMeta: f.meta}
	w, err := wal.Open(dir, wal.WithMetaStore(meta), wal.WithSegmentFiler(f))
	if err != nil {
		t.Fatal(err)
	}
	return w, meta
}

// checkLog checks that w contains the entries from first to last and no others.
func checkLog(t *testing.T, w raft.LogStore, first, last uint64) {
	t.Helper()
	gotFirst, err := w.FirstIndex()
	must(t, err)
	gotLast, err := w.LastIndex()
	must(t, err)
	if gotFirst != first || gotLast != last {
		t.Fatalf("log contains entries %d to %d, want %d to %d", gotFirst, gotLast, first, last)
	}

	for i := first; i <= last; i++ {
		var e raft.Log
		if err := w.GetLog(i, &e); err != nil {
			t.Fatalf("GetLog(%d): %v", i, err)
		}
		if want := fmt.Sprintf("entry %d", i); string(e.Data) != want {
			t.Fatalf("entry %d = %q, want %q", i, e.Data, want)
		}
	}
}

// After a conflicting suffix is truncated, the remaining entries must survive a restart. In
// raft-wal v0.4.0, the truncated segment became entirely unreadable and raft panicked (raft-wal
// issue 31).
func TestLogSurvivesRestartAfterSuffixIsTruncated(t *testing.T) {
	t.Parallel()
	for _, removed := range []uint64{1, 20, 60, 200} { // within one segment and across several
		dir := t.TempDir()
		w, _ := openSmallWAL(t, dir)
		last := uint64(300)
		for round := range uint64(3) {
			start := last + 1 - 300
			if round > 0 {
				start = last - removed + 1
			}
			for i := start; i <= last; i += 3 {
				if err := w.StoreLogs(entries(i, min(i+2, last))); err != nil {
					t.Fatal(err)
				}
			}
			if err := w.DeleteRange(last-removed+1, last); err != nil {
				t.Fatal(err)
			}

			if err := w.Close(); err != nil {
				t.Fatal(err)
			}
			w, _ = openSmallWAL(t, dir)
			checkLog(t, w, 1, last-removed)
		}

		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// The node can be killed, or the disk can fill up, between sealing a segment and recording the
// seal. The log must still accept new entries after a restart.
func TestLogRecoversFromFailureWhileSealingSegment(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w, meta := openSmallWAL(t, dir)

	meta.fails = true
	last := uint64(0)
	for w.StoreLogs(entries(last+1, last+2)) == nil {
		if last += 2; last > 10000 {
			t.Fatalf("after %d entries, the first segment is still not full", last)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}

	store := openTestWAL(t, dir)
	checkLog(t, store, 1, last)
	if err := store.StoreLogs(entries(last+1, last+2)); err != nil {
		t.Errorf("appending after the restart: %v", err)
	}
	checkLog(t, store, 1, last+2)

	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	checkLog(t, openTestWAL(t, dir), 1, last+2)
}
