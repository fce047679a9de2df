package kv

import (
	"slices"
	"sort"
	"strings"
)

// A node remembers maxRemovalBytes of removed keys. Each counts removalOverhead in addition to its own bytes.
const (
	maxRemovalBytes = 8 << 20
	removalOverhead = 32
)

// removals has the keys that the latest entries have removed, the oldest first. It is not part of
// the replicated state, and begins empty after a snapshot is loaded. A copy of the struct is a view,
// because no element of list is ever overwritten.
type removals struct {
	list    []removal
	bytes   int    // of list
	dropped int    // bytes of the elements before list, which its array still keeps in memory
	floor   uint64 // list has all removals of the entries after this index
	index   uint64 // of the entry that is being applied
}

type removal struct {
	index uint64
	key   string
}

// add records that the current entry has removed a key, and forgets the oldest removals if necessary.
func (r *removals) add(key []byte) {
	r.list = append(r.list, removal{r.index, string(key)})
	r.bytes += len(key) + removalOverhead
	for r.bytes > maxRemovalBytes {
		oldest := r.list[0]
		r.list = r.list[1:]
		r.floor = oldest.index
		r.bytes -= len(oldest.key) + removalOverhead
		r.dropped += len(oldest.key) + removalOverhead
	}
	if r.dropped > maxRemovalBytes/4 {
		r.list = slices.Clone(r.list)
		r.dropped = 0
	}
}

// after returns the keys with a prefix, from start on, that entries after an index have removed. The
// keys are in byte order, and may exist again.
func (r *removals) after(index uint64, prefix, start string) (keys []string) {
	first := sort.Search(len(r.list), func(i int) bool { return r.list[i].index > index })
	for _, removed := range r.list[first:] {
		if strings.HasPrefix(removed.key, prefix) && removed.key >= start {
			keys = append(keys, removed.key)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}
