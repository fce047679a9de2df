package raftlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// All entries must be readable after raft overwrites a conflicting suffix and the node restarts. In
// raft-wal v0.4.0, the entries before the conflict became unreadable and the node failed to start
// (raft-wal issue 31).
func TestLogSurvivesRestartAfterSuffixIsOverwritten(t *testing.T) {
	t.Parallel()
	for kind, b := range backends {
		path := filepath.Join(t.TempDir(), b.file)
		open := func() backend {
			store, err := b.open(path, false, hclog.NewNullLogger())
			if err != nil {
				t.Fatal(err)
			}
			return store
		}
		entries := func(first, last uint64, data string) []*raft.Log {
			var out []*raft.Log
			for i := first; i <= last; i++ {
				out = append(out, &raft.Log{Index: i, Term: 1, Data: fmt.Appendf(nil, "%s %d", data, i)})
			}
			return out
		}

		store := open()
		for _, err := range []error{
			store.StoreLogs(entries(1, 10, "old")), store.DeleteRange(8, 10), store.StoreLogs(entries(8, 9, "new")), store.Close(),
		} {
			if err != nil {
				t.Fatalf("%s: %v", kind, err)
			}
		}

		store = open()
		for _, want := range append(entries(1, 7, "old"), entries(8, 9, "new")...) {
			var got raft.Log
			if err := store.GetLog(want.Index, &got); err != nil {
				t.Errorf("%s: GetLog(%d): %v", kind, want.Index, err)
			} else if string(got.Data) != string(want.Data) {
				t.Errorf("%s: entry %d = %q, want %q", kind, want.Index, got.Data, want.Data)
			}
		}
		if last, err := store.LastIndex(); err != nil || last != 9 {
			t.Errorf("%s: LastIndex() = %d, %v; want 9, nil", kind, last, err)
		}

		if err := store.Close(); err != nil {
			t.Error(err)
		}
	}
}

// A data directory must not be mistaken for a new one as long as any of the log's files remains.
func TestLogWithoutIdentityFileIsReportedAsDamaged(t *testing.T) {
	t.Parallel()
	for kind := range backends {
		path := t.TempDir()
		dir, err := datadir.Open(path, "n1", kind)
		if err != nil {
			t.Fatal(err)
		}
		store, err := Open(dir, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(store.Close(), dir.Close()); err != nil {
			t.Fatal(err)
		}

		files, err := os.ReadDir(path)
		must(t, err)
		if len(files) != 5 { // including LOCK and node.json
			t.Fatalf("data directory contains %v, want 5 files", files)
		}

		for _, f := range files {
			if f.Name() == "LOCK" || f.Name() == "node.json" {
				continue
			}

			partialDir := t.TempDir()
			if err := os.Rename(filepath.Join(path, f.Name()), filepath.Join(partialDir, f.Name())); err != nil {
				t.Fatal(err)
			}
			if _, err := datadir.Open(partialDir, "n1", kind); !errors.Is(err, datadir.ErrDamaged) {
				t.Errorf("opening a directory containing only %s: error = %v, want %v", f.Name(), err, datadir.ErrDamaged)
			}
		}
	}
}

func entries(from, to uint64) []*raft.Log {
	var out []*raft.Log
	for i := from; i <= to; i++ {
		out = append(out, &raft.Log{Index: i, Term: 1, Data: fmt.Appendf(nil, "entry %d", i)})
	}
	return out
}
