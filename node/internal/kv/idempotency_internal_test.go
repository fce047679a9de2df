package kv

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// A restored node only sees the last record of each name, and must arrive at the same totals.
func TestReplacedRecordLeavesNoTraceInTotals(t *testing.T) {
	t.Parallel()
	name := sharedScope + "key"
	records := []idempotencyRecord{
		{name: name},
		{name: name, number: 1},
		{name: name, number: 2},
		{name: name, number: 3, result: Result{Response: strings.Repeat("x", 1000)}},
	}
	totals := func(table *idempotencyTable) []any {
		return []any{table.bytes, table.records.Keys(), table.revs, table.weights, table.maxWeight, table.seriesBytes}
	}

	for i, first := range records {
		for j, second := range records {
			var got, want idempotencyTable
			got.put(1, first)
			got.put(2, second)
			want.put(2, second)
			if diff := cmp.Diff(totals(&want), totals(&got)); diff != "" {
				t.Errorf("totals after replacing record %d with record %d (-want +got):\n%s", i, j, diff)
			}
		}
	}
}
