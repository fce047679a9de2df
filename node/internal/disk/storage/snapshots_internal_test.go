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
func TestStartupToleratesPartlyDeletedOldSnapshot(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		missing     string // glob pattern of the files to delete
		fromLatest  bool   // delete them from the latest snapshot instead of the old one
		wantDamaged bool   // startup should fail with ErrDamaged
	}{
		"nothing is missing":              {"", false, false},
		"old snapshot has no metadata":    {snapshotMeta, false, false},
		"old snapshot has no state":       {snapshotState, false, false},
		"old snapshot is empty":           {"*", false, false},
		"latest snapshot has no metadata": {snapshotMeta, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			d, err := datadir.Open(dir, "n1")
			must(t, err)
			defer d.Close()
			members := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(d.Identity().ID), Address: "n1"}}}
			_, trans := raft.NewInmemTransport("")
			open := func() (*Snapshots, error) {
				return openSnapshots(&Store{cfg: Config{Dir: d, Logger: hclog.NewNullLogger()}})
			}
			s, err := open()
			must(t, err)
			create := func(index uint64) raft.SnapshotSink {
				sink, err := s.Create(raft.SnapshotVersionMax, index, 1, members, 1, trans)
				must(t, err)
				return sink
			}

			// Indexes 9 and 10 check that IDs are ordered numerically.
			old := create(9)
			must(t, old.Close())
			latest := create(10)

			// Hide the old snapshot so that closing the new one does not delete it.
			oldPath, hiddenPath := filepath.Join(s.path, old.ID()), filepath.Join(dir, "hidden")
			must(t, os.Rename(oldPath, hiddenPath))
			must(t, latest.Close())
			must(t, os.Rename(hiddenPath, oldPath))

			target := old
			if tt.fromLatest {
				target = latest
			}
			if tt.missing != "" {
				files, err := filepath.Glob(filepath.Join(s.path, target.ID(), tt.missing))
				must(t, err)
				for _, f := range files {
					must(t, os.Remove(f))
				}
			}

			s, err = open()
			if tt.wantDamaged {
				if !errors.Is(err, datadir.ErrDamaged) {
					t.Errorf("openSnapshots error = %v, want ErrDamaged", err)
				}
				return
			}
			must(t, err)

			if index := s.latest().index; index != 10 {
				t.Errorf("latest snapshot index = %d, want 10", index)
			}
			must(t, s.removeAllExcept(s.latest().id, ""))
			if entries, _ := os.ReadDir(s.path); len(entries) != 1 {
				t.Errorf("the snapshot directory contains %v, want only the latest snapshot", entries)
			}
			wantOnlySnapshot(t, s, latest.ID())
		})
	}
}
