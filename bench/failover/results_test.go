package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/failover"
)

// A run only replaces the rows that it measured. Other rows are kept, along with their revisions.
func TestRerunningOneBenchmarkKeepsOtherResults(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, run := range []struct{ frontend, revision string }{
		{"caddy", "rev-kept"}, {"dengine", "rev-replaced"}, {"dengine", "rev-newest"},
	} {
		stored, err := readResults[failover.Row](dir, failoverName)
		if err != nil {
			t.Fatal(err)
		}
		err = stored.store(record[failover.Row]{
			Fault: "kill-leader", Frontend: run.frontend, Stats: failover.Row{Attempts: 1},
			Origin: origin{Machine: benchmark.Machine{Revision: run.revision}},
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	for _, name := range []string{"failover.json", "failover.md", "failover.svg"} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		for revision, want := range map[string]bool{"rev-kept": true, "rev-replaced": false, "rev-newest": true} {
			if got := strings.Contains(string(text), revision); got != want {
				t.Errorf("%s contains results for revision %q: got %t, want %t", name, revision, got, want)
			}
		}
	}
}

// The checked-in tables and charts must match the stored results.
func TestGeneratedFilesAreUpToDate(t *testing.T) {
	t.Parallel()
	dir := filepath.Join("..", "results")
	files, err := generate(dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := files.Check(dir); err != nil {
		t.Error(err)
	}
}

func TestFailoverIsAllowedMoreTimeWithTLS(t *testing.T) {
	t.Parallel()
	setups, err := plan(options{faults: "kill-leader", frontends: "dengine,dengine-tls", rivalKills: 1})
	if err != nil {
		t.Fatal(err)
	}

	for _, s := range setups {
		row := failover.Row{StallP50: 41}
		row.CheckLimits(stallLimit(s), nil)
		if exceeded := len(row.Exceeded) > 0; exceeded == s.Frontend.TLS {
			t.Errorf("a median stall of 41 ms exceeds the limit for %s: got %t, want %t", s.Frontend.Name, exceeded, !exceeded)
		}
	}
}
