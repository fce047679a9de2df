package storage

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
)

func segmentFiles(t *testing.T, path string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(path, datadir.SegmentsDir, "*"))
	must(t, err)
	return paths
}

// writeSegments leaves a directory with three segments: a dead one, one that raft.db refers to, and one
// with small entries that await a checkpoint. It returns an earlier copy of the files as well.
func writeSegments(t *testing.T) (path string, earlier harness.Directory) {
	t.Helper()
	path = t.TempDir()
	s := startTestStore(t, path)
	must(t, checkpoint(s, 1))
	earlier = harness.ReadDir(t, path)
	dead := harness.ReadDir(t, filepath.Join(path, datadir.SegmentsDir))

	must(t, s.DeleteRange(2, 2))
	must(t, checkpoint(s, 2))
	must(t, appendEntry(s, 2, nil))
	must(t, s.DeleteRange(3, 3)) // ends the segment
	must(t, s.StoreLogs(entries(3, 1000)))
	closeAsJoined(t, s)

	dead.Write(t, filepath.Join(path, datadir.SegmentsDir))
	if got := segmentFiles(t, path); len(got) != 3 {
		t.Fatalf("segments = %q, want 3", got)
	}
	return path, earlier
}

func reclaim(t *testing.T, path string) {
	t.Helper()
	dir, err := datadir.Open(path, "n1")
	must(t, err)
	must(t, errors.Join(Reclaim(dir), dir.Close()))
}

func TestReclaimRemovesOnlyDeadSegments(t *testing.T) {
	t.Parallel()
	path, _ := writeSegments(t)
	reclaim(t, path)
	reclaim(t, path)

	if got := segmentFiles(t, path); len(got) != 2 {
		t.Errorf("segments = %q, want 2", got)
	}
	got, err := readStore(path, 0)
	must(t, err)
	if len(got.logs) != 1000 {
		t.Errorf("the log has %d entries, want 1000", len(got.logs))
	}
}

// To an older copy of raft.db, all later segments look dead.
func TestReclaimLeavesSegmentsOfRefusedLog(t *testing.T) {
	t.Parallel()
	path, earlier := writeSegments(t)
	harness.Directory{"raft.db": earlier["raft.db"]}.Write(t, path)
	reclaim(t, path)

	if got := segmentFiles(t, path); len(got) != 3 {
		t.Errorf("segments = %q, want all 3", got)
	}
}

// A snapshot must not make up for a segment that is merely inaccessible, or the node would discard it.
func TestUnreadableSegmentIsNotDamage(t *testing.T) {
	t.Parallel()
	path := t.TempDir()
	s := startTestStore(t, path)
	must(t, checkpoint(s, 1))
	must(t, appendEntry(s, 1, nil))
	must(t, s.DeleteRange(3, 3))
	must(t, appendEntry(s, 2, nil))
	closeAsJoined(t, s)

	segment := segmentFiles(t, path)[0]
	must(t, errors.Join(os.Remove(segment), os.Symlink(segment, segment))) // permissions don't stop root
	_, err := readStore(path, 2)
	if err == nil || errors.Is(err, datadir.ErrDamaged) {
		t.Fatalf("error = %v, want one other than ErrDamaged", err)
	}
	if !strings.Contains(err.Error(), segment) {
		t.Errorf("error = %v, want it to mention %s", err, segment)
	}
}

func TestOnlySegmentsThatNoSnapshotCoversMustStayInPlace(t *testing.T) {
	t.Parallel()
	path, _ := writeSegments(t)
	s := openTestStore(t, path)
	must(t, s.Load(nil, func(*raft.Log) {}))

	for snapshotIndex, want := range map[uint64]int{0: 2, 2: 1, 1000: 0} {
		got := 0
		for _, f := range s.files.Files(snapshotIndex) {
			if filepath.Dir(f.Name) == datadir.SegmentsDir {
				got++
			}
		}
		if got != want {
			t.Errorf("with a snapshot at %d: %d segments must stay, want %d", snapshotIndex, got, want)
		}
	}
}
