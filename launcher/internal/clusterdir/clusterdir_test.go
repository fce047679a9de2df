package clusterdir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/google/go-cmp/cmp"
	"go.uber.org/zap"
)

func TestMovingDirectoryAsidePreservesItsData(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "n2")
	now := time.Date(2026, 1, 2, 3, 4, 5, 6e6, time.UTC)

	for _, initial := range []string{"nothing", "an empty directory", "data"} {
		if initial == "data" {
			if err := os.WriteFile(filepath.Join(dir, "node.json"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		old, err := MoveAside(dir, now)
		if err != nil {
			t.Fatal(err)
		}

		entries, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		if len(entries) > 0 {
			t.Errorf("case %s: the directory contains %v after MoveAside, want it empty", initial, entries)
		}

		if initial != "data" {
			if old != "" {
				t.Errorf("case %s: MoveAside = %q, want an empty path because there was no data to move", initial, old)
			}
			continue
		}
		if want := dir + ".old-20260102-030405.006"; old != want {
			t.Errorf("MoveAside = %q, want %q", old, want)
		}
		if _, err := os.Stat(filepath.Join(old, "node.json")); err != nil {
			t.Errorf("the old data was not preserved: %v", err)
		}
	}
}

// The control socket answers status requests until after the directory has been closed. This test is
// mainly for the race detector.
func TestPathCanBeReadWhileDirectoryCloses(t *testing.T) {
	t.Parallel()
	dir, err := Open(t.TempDir(), "", zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	path := make(chan string)
	go func() { path <- dir.CurrentPath() }()
	if err := dir.Close(); err != nil {
		t.Fatal(err)
	}
	if got := <-path; got != dir.Path {
		t.Errorf("CurrentPath = %q, want %q", got, dir.Path)
	}
}

// A killed launcher leaves its temporary directory behind. If the user resumes that cluster with
// --data-dir, later launchers must not clean it up.
func TestReusedTemporaryDirectoryIsKept(t *testing.T) {
	t.Parallel()
	parent := t.TempDir()
	reused := filepath.Join(parent, tempPrefix+"1")
	if err := os.Mkdir(reused, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(reused, tempMarkerFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, path := range []string{reused, ""} { // the second run removes stale directories
		dir, err := Open(path, parent, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		if err := dir.Close(); err != nil {
			t.Fatal(err)
		}
	}

	if _, err := os.Stat(reused); err != nil {
		t.Errorf("a directory reused with --data-dir was removed: %v", err)
	}
}

// As a glob pattern, tmp[1] would match tmp1 instead of itself.
func TestTemporaryDirectoriesAreFoundOnlyInGivenParent(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	own := filepath.Join(root, "tmp[1]", tempPrefix+"1")
	other := filepath.Join(root, "tmp1", tempPrefix+"1")
	for _, dir := range []string{own, other} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, tempMarkerFile), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if diff := cmp.Diff([]string{own}, FindTemporary(filepath.Dir(own))); diff != "" {
		t.Errorf("FindTemporary mismatch (-want +got):\n%s", diff)
	}
}

// Nodes returns the saved nodes, plus new ones if a larger cluster is requested.
func TestSavedNodeListCanGrowButMustBeValid(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name, saved string
		nodes       int
		want, added string
		wantErr     string
	}{
		{"new directory defaults to three nodes", "", 0, "n1 n2 n3", "", ""},
		{"new directory with one node", "", 1, "n1", "", ""},
		{"uses the saved list", `{"names":["n1","n3","n4","n5"]}`, 0, "n1 n3 n4 n5", "", ""},
		{"adds nodes", `{"names":["n1"]}`, 3, "n1 n2 n3", "n2 n3", ""},
		{"reuses the names of removed nodes", `{"names":["n2","n4"]}`, 5, "n1 n2 n3 n4 n5", "n1 n3 n5", ""},
		{"rejects a file without names", `{"nodes":3,"port_offset":0}`, 0, "", "", "does not contain a valid list of nodes"},
		{"refuses to shrink", `{"names":["n1","n2","n3"]}`, 1, "", "", "use the remove command"},
		{"rejects a different port offset", `{"names":["n1"],"port_offset":100}`, 0, "", "", "a cluster with --port-offset 100"},
		{"rejects duplicate names", `{"names":["n1","n1"]}`, 0, "", "", "does not contain a valid list of nodes"},
		{"rejects path traversal", `{"names":["../n1"]}`, 0, "", "", "does not contain a valid list of nodes"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			if tc.saved != "" {
				if err := os.WriteFile(filepath.Join(dir, stateFile), []byte(tc.saved), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			names, added, err := (&Dir{Path: dir}).Nodes(tc.nodes, 0)
			if tc.wantErr == "" {
				if err != nil {
					t.Fatalf("Nodes: %v", err)
				}
			} else if err == nil || !strings.Contains(err.Error(), tc.wantErr) {
				t.Errorf("Nodes error = %v, want it to contain %q", err, tc.wantErr)
			}
			if got := strings.Join(names, " "); got != tc.want {
				t.Errorf("node names = %q, want %q", got, tc.want)
			}
			if got := strings.Join(added, " "); got != tc.added {
				t.Errorf("added nodes = %q, want %q", got, tc.added)
			}
		})
	}
}

// Whatever the state file contains, Nodes must return either a valid node list or an error that
// includes the path.
func FuzzNodes(f *testing.F) {
	f.Add([]byte(`{"names":["n1"],"port_offset":100}`), 0, 100)
	f.Add([]byte(`{"nodes":4}`), 4, 0)
	f.Add([]byte(`{"names":["n1","n3"]}`), 3, 0)
	f.Add([]byte(`null`), 0, 0)

	dir := f.TempDir()
	file := filepath.Join(dir, stateFile)
	f.Fuzz(func(t *testing.T, text []byte, nodes, offset int) {
		if err := os.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}

		names, added, err := (&Dir{Path: dir}).Nodes(nodes, offset)
		if err != nil {
			if !strings.Contains(err.Error(), dir) {
				t.Errorf("state file %q: error = %q, want it to contain the path", text, err)
			}
			return
		}

		if !plan.ValidNames(names) {
			t.Errorf("state file %q: got invalid node names %q", text, names)
		}
		if want := min(nodes, plan.MaxNodes); nodes > 0 && len(names) != want {
			t.Errorf("state file %q: got %d nodes, want %d", text, len(names), want)
		}
		if len(added) >= len(names) {
			t.Errorf("state file %q: all nodes (%q) are reported as newly added, want at least one existing node", text, names)
		}
	})
}
