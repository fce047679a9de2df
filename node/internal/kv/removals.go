package kv

import (
	"slices"
	"sort"
	"strings"
)

// A node keeps up to maxTombstoneBytes of tombstones. Each one counts as the length of its key plus
// tombstoneOverhead.
const (
	maxRemovalBytes = 8 << 20
	removalOverhead = 32
)

// tombstones lists recently removed keys, oldest first. It is not part of the replicated state, and
// starts out empty after a snapshot is loaded. Elements are never overwritten, so copying the
// struct gives a stable view.
type removals struct {
	list    []removal
	bytes   int    // total size of list
	dropped int    // bytes trimmed from list but still pinned by its backing array
	floor   uint64 // list is complete for all entries after this log index
	index   uint64 // log index of the entry being applied
}

type removal struct {
	index uint64
	key   string
}

// add records that the current entry removed key, discarding the oldest tombstones if necessary.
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

// after returns the sorted keys under prefix, beginning at start, that were removed after the given
// log index. Some of them may have been recreated since.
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
