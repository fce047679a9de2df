package httpapi

import (
	"cmp"
	"slices"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/node/internal/engine"
)

// Limits on the values in the response to a partial read.
const (
	smallValueBytes = 1 << 10   // values up to this size never count as delaying the others
	maxDelayBytes   = 256 << 10 // about 2 s at 1 Mbit/s

)

// omitLargeValues removes the items that would delay the rest of a partial read. Small values
// are always kept, and others up to kvbinary.MaxPartialValue share maxDelayBytes.
func omitLargeValues(items []engine.Item) []engine.Item {
	budget := maxDelayBytes
	return slices.DeleteFunc(items, func(it engine.Item) bool {
		size := len(it.Value)
		if size <= smallValueBytes {
			return false
		}
		if size > min(kvbinary.MaxPartialValue, budget) {
			return true
		}
		budget -= size
		return false
	})
}

// sortBySize puts the smallest values first. A client of the binary form uses each item as it arrives,
// so then none waits for a larger one.
func sortBySize(items []engine.Item) {
	slices.SortFunc(items, func(a, b engine.Item) int { return cmp.Compare(len(a.Value), len(b.Value)) })
}

// estimateFit returns kvbinary.Header.Fit for a partial read of items. It leaves a margin, because the
// next values will differ.
func estimateFit(items []engine.Item) int {
	var count, delay int
	for _, it := range items {
		size := len(it.Value)
		if size > kvbinary.MaxPartialValue {
			continue // a smaller batch would omit it too
		}
		count++
		if size > smallValueBytes {
			delay += size
		}
	}
	return min(count*(maxDelayBytes*3/4)/max(delay, 1), engine.MaxReadKeys)
}
