package backup

import (
	"fmt"

	"github.com/dengine/dengine/node/internal/kv"
)

// Warnings describes what clients will be unable to do with a restored state, given the node's limit
// on the size of a value. A restore keeps larger values, since refusing would withhold all the data.
func Warnings(state *kv.Machine, maxValueBytes int) []string {
	var count, largestSize int
	var largestKey string
	for key, item := range state.Items().All("", "") {
		if len(item.Value) <= maxValueBytes {
			continue
		}
		count++
		if len(item.Value) > largestSize {
			largestKey, largestSize = key, len(item.Value)
		}
	}
	if count == 0 {
		return nil
	}

	warning := fmt.Sprintf("the value of %q is %d bytes but the limit is %d, so it can be read but not written back; "+
		"raise --max-value-bytes on every node", largestKey, largestSize, maxValueBytes)
	if count > 1 {
		warning += fmt.Sprintf(" (this is the largest of %d values over the limit)", count)
	}
	return []string{warning}
}
