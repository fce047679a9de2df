// Package stats computes quantiles and writes tables and JSON files for the long-running tests and
// benchmarks. See bench/benchmark for charts, ratios and targets.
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

// Quantile returns the q-quantile of values using the nearest-rank method, so the median of two
// values is the lower one. q ranges from 0 to 1, where 0.5 is the median and 1 is the maximum. If
// values is empty, Quantile returns zero.
func Quantile[V cmp.Ordered](values []V, q float64) V {
	if len(values) == 0 {
		return *new(V)
	}
	return QuantileOfSorted(slices.Sorted(slices.Values(values)), q)
}

// QuantileOfSorted is like Quantile but requires a sorted, non-empty slice.
func QuantileOfSorted[V any](sorted []V, q float64) V {
	return sorted[max(int(math.Ceil(q*float64(len(sorted))))-1, 0)]
}

// Table returns a Markdown table. Rows may have fewer cells than the header.
func Table(header []string, rows [][]string) string {
	var b strings.Builder
	line := func(cells []string) { fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | ")) }
	line(header)
	b.WriteString(strings.Repeat("|---", len(header)) + "|\n")
	for _, r := range rows {
		line(r)
	}
	return b.String()
}

// Save writes result to file as JSON, putting each object in an array on its own line. It creates
// the parent directory if necessary.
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
