package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestBenchmarksCanBeSelectedBySuiteOrGroup(t *testing.T) {
	t.Parallel()
	all := []suite{
		{name: "a", groups: []group{{name: "a1"}, {name: "a2"}}},
		{name: "b", groups: []group{{name: "b1"}, {name: "b2"}}},
	}

	for list, want := range map[string]string{
		"":         "a: a1 a2; b: b1 b2",
		"b":        "b: b1 b2",
		"b2":       "b, partial: b2",
		"a2,b":     "a, partial: a2; b: b1 b2",
		"b1,a1,a2": "a, partial: a1 a2; b, partial: b1",
		"b,b1":     "b: b1 b2",
	} {
		chosen, err := selectSuites(list, all)
		if err != nil {
			t.Errorf("selectSuites(%q): %v", list, err)
		}

		var got []string
		for _, s := range chosen {
			line := s.name
			if s.partial {
				line += ", partial"
			}
			line += ":"
			for _, g := range s.groups {
				line += " " + g.name
			}
			got = append(got, line)
		}
		if text := strings.Join(got, "; "); text != want {
			t.Errorf("selectSuites(%q) = %q, want %q", list, text, want)
		}
	}

	if len(all[0].groups) != 2 || all[0].groups[1].name != "a2" {
		t.Errorf("selectSuites modified its argument: %+v", all[0].groups)
	}

	const wantErr = `unknown name "c": want one of a, a1, a2, b, b1, b2`
	if _, err := selectSuites("a,c", all); err == nil || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("selectSuites with an unknown name: error = %v, want it to contain %q", err, wantErr)
	}
}

func TestSuiteAndGroupNamesAreUnique(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	checkUnique := func(name string) {
		if seen[name] {
			t.Errorf("duplicate suite or group name %q", name)
		}
		seen[name] = true
	}

	for _, s := range suites([]int{1000}) {
		checkUnique(s.name)
		for _, g := range s.groups {
			checkUnique(g.name)
		}
	}
}

// The checked-in tables and charts must match the stored results.
func TestGeneratedFilesAreUpToDate(t *testing.T) {
	t.Parallel()
	check := func(s suite, dir string) {
		r, err := benchmark.ReadResult(s.file(options{outDir: dir}))
		if err != nil {
			t.Fatal(err)
		}
		if err := s.generate(r).Check(dir); err != nil {
			t.Error(err)
		}
	}

	for _, s := range suites([]int{1000}) {
		check(s, "../results")
	}
	check(clientSuite(), "../results/slow-fsync")
}

// A partial run must not overwrite the results shown in bench/README.md.
func TestPartialRunDoesNotOverwriteFullResults(t *testing.T) {
	t.Parallel()
	o := options{outDir: "results"}
	for _, s := range suites([]int{1000}) {
		partial := s
		partial.partial = true

		want := filepath.Join("results", s.name+".json")
		if got := s.file(o); got != want {
			t.Errorf("result file for a full run = %q, want %q", got, want)
		}
		if partial.file(o) == want {
			t.Errorf("a partial run would overwrite %s", want)
		}
	}
}

// The summary lists every failed measurement and the error that aborted the group, without
// duplicates.
func TestSummaryListsEachFailureOnce(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		problem  string
		failures []string
		want     string
	}{
		{"", nil, ""},
		{"no nginx\nits log", nil, "no nginx"},
		{"*** NOT MEASURED: a", []string{"a", "b"}, "a; b"},
		{"*** NOT MEASURED: a, a line\nand its log", []string{"a, a line\nand its log"}, "a, a line"},
		{"warm up", []string{"a"}, "warm up; a"},
	} {
		if got := strings.Join(summarizeFailures(tt.problem, tt.failures), "; "); got != tt.want {
			t.Errorf("summarizeFailures(%q, %q) = %q, want %q", tt.problem, tt.failures, got, tt.want)
		}
	}
}

func TestReportedCommandLineIncludesChosenOptions(t *testing.T) {
	t.Parallel()
	for want, o := range map[string]options{
		"make bench RUNS=5":                      {runs: 5},
		"make bench SECONDS=1 RUNS=2 ONLY=proxy": {seconds: 1, runs: 2, only: "proxy"},
	} {
		if got := o.command(); got != want {
			t.Errorf("reported command line = %q, want %q", got, want)
		}
	}
}
