package clusterdir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/launcher/internal/plan"
)

func TestSetAside(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "n2")
	now := time.Date(2026, 1, 2, 3, 4, 5, 6e6, time.UTC)

	for _, there := range []string{"nothing", "an empty directory", "data"} {
		if there == "data" {
			if err := os.WriteFile(filepath.Join(dir, "node.json"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		old, err := SetAside(dir, now)
		if err != nil {
			t.Fatal(err)
		}

		left, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		if len(left) > 0 {
			t.Errorf("starting with %s: the new directory contains %v, want it empty", there, left)
		}

		if there != "data" {
			if old != "" {
				t.Errorf("starting with %s: MoveAside = %q, want an empty path", there, old)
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

// Nodes returns the saved nodes, plus new ones if a larger cluster is requested.
func TestNodes(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, memory string
		nodes        int
		want, grown  string
		says         string
	}{
		{"new directory defaults to three nodes", "", 0, "n1 n2 n3", "", ""},
		{"new directory with one node", "", 1, "n1", "", ""},
		{"uses the saved list", `{"names":["n1","n3","n4","n5"]}`, 0, "n1 n3 n4 n5", "", ""},
		{"adds nodes", `{"names":["n1"]}`, 3, "n1 n2 n3", "n2 n3", ""},
		{"reuses the names of removed nodes", `{"names":["n2","n4"]}`, 5, "n1 n2 n3 n4 n5", "n1 n3 n5", ""},
		{"rejects a file without names", `{"nodes":3,"port_offset":0}`, 0, "", "", "does not contain a valid list of nodes"},
		{"refuses to shrink", `{"names":["n1","n2","n3"]}`, 1, "", "", "use the remove command"},
		{"rejects a different offset", `{"names":["n1"],"port_offset":100}`, 0, "", "", "a cluster with --port-offset 100"},
		{"rejects duplicate names", `{"names":["n1","n1"]}`, 0, "", "", "does not contain a valid list of nodes"},
		{"rejects path traversal", `{"names":["../n1"]}`, 0, "", "", "does not contain a valid list of nodes"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			if c.memory != "" {
				if err := os.WriteFile(filepath.Join(dir, stateName), []byte(c.memory), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			names, grown, err := (&Dir{Path: dir}).Nodes(c.nodes, 0)
			if c.says == "" {
				if err != nil {
					t.Fatalf("Nodes: %v", err)
				}
			} else if err == nil || !strings.Contains(err.Error(), c.says) {
				t.Errorf("Nodes error = %v, want it to contain %q", err, c.says)
			}
			if got := strings.Join(names, " "); got != c.want {
				t.Errorf("nodes = %q, want %q", got, c.want)
			}
			if got := strings.Join(grown, " "); got != c.grown {
				t.Errorf("added nodes = %q, want %q", got, c.grown)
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
	file := filepath.Join(dir, stateName)
	f.Fuzz(func(t *testing.T, text []byte, nodes, offset int) {
		if err := os.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}

		names, grown, err := (&Dir{Path: dir}).Nodes(nodes, offset)
		if err != nil {
			if !strings.Contains(err.Error(), dir) {
				t.Errorf("state file %q: error = %q, want it to contain the path", text, err)
			}
			return
		}

		if !plan.AreValidNames(names) {
			t.Errorf("state file %q: got invalid node names %q", text, names)
		}
		if want := min(nodes, plan.MaxNodes); nodes > 0 && len(names) != want {
			t.Errorf("state file %q: got %d nodes, want %d", text, len(names), want)
		}
		if len(grown) >= len(names) {
			t.Errorf("state file %q: all of %q are new, want at least one existing node", text, names)
		}
	})
}
