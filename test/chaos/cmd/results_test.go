package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/chaos"
)

func notInterrupted() bool { return false }

// Resuming reruns failed rounds but not those that passed. Only completed rounds are written to the
// results file.
func TestResumedChaosRunSkipsRoundsThatPassed(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "new", "rounds.jsonl")
	good, bad := chaos.Setup{Seed: 1}, chaos.Setup{Seed: 2}

	for run, want := range []string{"1 OK, 2 lost", "2 lost", "2 lost"} {
		results, err := openResultLog(file, run > 0)
		if err != nil {
			t.Fatal(err)
		}

		var ran []string
		for _, s := range []chaos.Setup{good, bad} {
			row, err := results.runOrSkip(s, func() chaos.Row {
				verdict := map[uint64]string{1: chaos.Passed, 2: "lost"}[s.Seed]
				ran = append(ran, strings.Join([]string{string(rune('0' + s.Seed)), verdict}, " "))
				return chaos.Row{Command: s.Command(), Seed: s.Seed, Verdict: verdict}
			}, notInterrupted)
			if err != nil {
				t.Errorf("run %d: round with seed %d: %v", run, s.Seed, err)
			}
			if row.Seed != s.Seed {
				t.Errorf("run %d: result has seed %d, want %d", run, row.Seed, s.Seed)
			}
		}

		interrupted := func() bool { return true }
		if _, err := results.runOrSkip(chaos.Setup{Seed: 3}, func() chaos.Row { return chaos.Row{Seed: 3} }, interrupted); err != nil {
			t.Errorf("run %d: interrupted round: %v", run, err)
		}
		results.close()

		if got := strings.Join(ran, ", "); got != want {
			t.Errorf("run %d: executed rounds = %q, want %q", run, got, want)
		}
	}

	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if lines := strings.Count(string(b), "\n"); lines != 4 {
		t.Errorf("results file has %d lines, want 4:\n%s", lines, b)
	}
}

func TestResultsFileIsOptionalButMustBeValid(t *testing.T) {
	t.Parallel()
	results, err := openResultLog("", false)
	if err != nil {
		t.Fatal(err)
	}
	defer results.close()

	row, err := results.runOrSkip(chaos.Setup{}, func() chaos.Row { return chaos.Row{Seed: 3} }, notInterrupted)
	if err != nil {
		t.Errorf("running a round without a results file: %v", err)
	}
	if row.Seed != 3 {
		t.Errorf("result has seed %d, want 3", row.Seed)
	}

	file := filepath.Join(t.TempDir(), "broken")
	if err := os.WriteFile(file, []byte("{}\n{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := openResultLog(file, true); err == nil || !strings.Contains(err.Error(), "line 2") {
		t.Errorf("resuming from a truncated file: got %v, want an error mentioning line 2", err)
	}
}
