package main

import (
	"io"
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestReadBenchmarkChecksEachPerformanceGoalOnce(t *testing.T) {
	t.Parallel()
	targets, seen := 0, map[string]bool{}
	for _, p := range readTargets() {
		if p.AtLeast > 0 {
			targets++
		}
		name := benchmark.Key{Workload: p.Name, Connections: p.Subject.Connections}.String()
		if seen[name] {
			t.Errorf("comparison %q is defined twice", name)
		}
		seen[name] = true
	}

	if want := 2*len(readerCounts) + 1; targets != want {
		t.Errorf("%d comparisons have a performance goal, want %d", targets, want)
	}
}

// These sizes are documented in bench/README.md.
func TestKeyAndValueSizesMatchDocs(t *testing.T) {
	t.Parallel()
	if got := len(benchmark.Value); got != 256 {
		t.Errorf("value size = %d, want 256", got)
	}
	if got := len(benchmark.RandomKey()); got != 8 {
		t.Errorf("key size = %d, want 8", got)
	}
}

func TestInvalidFlagsAreRejected(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"--only nonsense": `unknown name "nonsense": want one of reads, levels, writes`,
		"--runs 0":        "--runs 0",
		"--seconds 31":    "--seconds 31",
		"extra":           `"extra"`,
	} {
		var stderr strings.Builder
		if code := run(strings.Fields(args), io.Discard, &stderr); code != 2 {
			t.Errorf("%s: exit code = %d, want 2", args, code)
		}
		if !strings.Contains(stderr.String(), want) {
			t.Errorf("%s: stderr = %q, want it to contain %q", args, stderr.String(), want)
		}
	}
}
