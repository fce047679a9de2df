package storage

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A node that was killed while deleting an old snapshot should restart and finish the job. Files
// missing from the latest snapshot must still be reported as damage.
func TestHalfRemovedSnapshot(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		lost    string // glob pattern of the files to delete
		newest  bool   // delete them from the latest snapshot instead of the old one
		damaged bool   // startup should fail with ErrDamaged
	}{
		"nothing is missing":              {"", false, false},
		"old snapshot has no metadata":    {snapshotMeta, false, false},
		"old snapshot has no state":       {snapshotState, false, false},
		"old snapshot is empty":           {"*", false, false},
		"latest snapshot has no metadata": {snapshotMeta, true, true},
	} {
		dir := t.TempDir()
		open := func() (*Snapshots, error) {
			return openSnapshots(&Store{cfg: Config{Dir: &datadir.Dir{Path: dir}, Logger: hclog.NewNullLogger()}})
		}
		s, err := open()
		if err != nil {
			t.Fatal(err)
		}
		var ids []string
		for index := range uint64(2) {
			// 10 is newer than 9.
			sink, err := s.Create(raft.SnapshotVersionMax, index+9, 1, raft.Configuration{}, 1, nil)
			if err != nil {
				t.Fatal(err)
			}
			ids = append(ids, sink.ID())
			aside := filepath.Join(dir, "aside")
			if index == 1 { // closing the newest snapshot removes the old one
				err = os.Rename(filepath.Join(s.path, ids[0]), aside)
			}
			if err := errors.Join(err, sink.Close()); err != nil {
				t.Fatal(err)
			}
			if index == 1 {
				err = os.Rename(aside, filepath.Join(s.path, ids[0]))
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		damaged := ids[0]
		if tt.newest {
			damaged = ids[1]
		}
		files, err := filepath.Glob(filepath.Join(s.path, damaged, tt.lost))
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range files {
			if tt.lost == "" {
				break
			}
			if err := os.Remove(f); err != nil {
				t.Fatal(err)
			}
		}
		s, err = open()
		if errors.Is(err, datadir.ErrDamaged) != tt.damaged || (err != nil) != tt.damaged {
			t.Errorf("%s: the start returned %v, want ErrDamaged: %v", name, err, tt.damaged)
		}
		if err != nil {
			continue
		}
		if index := s.last().index; index != 10 {
			t.Errorf("%s: the newest snapshot ends with entry %d, want 10", name, index)
		}
		if err := s.removeAllBut(s.last().id); err != nil {
			t.Error(err)
		}
		if left, err := s.ids(); err != nil || len(left) != 1 || left[0] != ids[1] {
			t.Errorf("%s: the snapshots %v are left (%v), want %s", name, left, err, ids[1])
		}
	}
}
