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
	maxBinaryBytes  = 2 * maxDelayBytes
)

// omitLargeValues removes the items that would delay the rest of a partial read in JSON. Small values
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

// smallestFirst is like omitLargeValues for the binary form, and also returns kvbinary.Header.Fit.
// items must not be empty.
//
// A client uses each item as it arrives, so in this order none waits for a larger one. A proxy may
// buffer the response, however, and then the smallest waits for them all. Sent alone, it would have
// shared the link with the others until each had received as much as it needs itself, so only the
// rest of each value counts towards maxDelayBytes.
func smallestFirst(items []engine.Item) (kept []engine.Item, fit int) {
	slices.SortFunc(items, func(a, b engine.Item) int { return cmp.Compare(len(a.Value), len(b.Value)) })
	free := max(len(items[0].Value), smallValueBytes)

	var count, total, delay int
	for _, it := range items {
		size := len(it.Value)
		if size > kvbinary.MaxPartialValue {
			break
		}

		count++
		total += size
		delay += max(size-free, 0)
		if total <= maxBinaryBytes && delay <= maxDelayBytes {
			kept = items[:count]
		}
	}
	if count == 0 {
		return nil, 0
	}

	// Leave a margin, because the next values will differ.
	used := max(float64(total)/maxBinaryBytes, float64(delay)/maxDelayBytes)
	return kept, int(min(0.75*float64(count)/used, engine.MaxReadKeys))
}
