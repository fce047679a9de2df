// Package stats summarises what the long tests and the benchmarks have measured: it computes
// quantiles, and writes tables and JSON files. Charts, ratios and targets are in bench/benchmark.
package stats

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Quantile returns a quantile of the values by the nearest-rank method. q is from 0 to 1: 0.5 is
// the median, and 1 the maximum. The median of two values is the lower one. Without values, the
// result is zero.
func Quantile[V cmp.Ordered](values []V, q float64) V {
	if len(values) == 0 {
		return *new(V)
	}
	return QuantileOfSorted(slices.Sorted(slices.Values(values)), q)
}

// QuantileOfSorted is Quantile for values that are sorted. There must be at least one.
func QuantileOfSorted[V any](sorted []V, q float64) V {
	return sorted[max(int(math.Ceil(q*float64(len(sorted))))-1, 0)]
}

// Table returns a Markdown table. Rows may have fewer cells than the head.
func Table(head []string, rows [][]string) string {
	var b strings.Builder
	line := func(cells []string) { fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | ")) }
	line(head)
	b.WriteString(strings.Repeat("|---", len(head)) + "|\n")
	for _, r := range rows {
		line(r)
	}
	return b.String()
}

// Save writes a result as JSON, with one line for each object in an array. It creates the file's
// directory if necessary.
func Save(file string, result any) error {
	b, err := json.MarshalIndent(result, "", "")
	if err != nil {
		return fmt.Errorf("encode the results: %w", err)
	}
	text := strings.NewReplacer("\n{", "\n{", "\n", "").Replace(string(b))
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	return os.WriteFile(file, []byte(text+"\n"), 0o644)
}
