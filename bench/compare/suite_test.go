package main

import (
	"io"
	"strings"
	"testing"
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
		"b2":       "b: b2",
		"a2,b":     "a: a2; b: b1 b2",
		"b1,a1,a2": "a: a1 a2; b: b1",
		"b,b1":     "b: b1 b2",
	} {
		chosen, err := selectSuites(list, all)
		if err != nil {
			t.Errorf("selectSuites(%q): %v", list, err)
		}

		var got []string
		for _, s := range chosen {
			line := s.name + ":"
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

func TestRoundsOfAnotherLengthAreNotStored(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]bool{"--runs 1 --only client-put": true, "--seconds 2": false} {
		o, err := parseFlags(strings.Fields(args), io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		if got := o.outDir != ""; got != want {
			t.Errorf("%s: results are stored: got %t, want %t", args, got, want)
		}
	}
}
