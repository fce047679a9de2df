package kv

import (
	"slices"
	"sort"
	"strings"
)

// A node keeps up to maxTombstoneBytes of tombstones. Each one counts as the length of its key plus
// tombstoneOverhead.
const (
	maxTombstoneBytes = 8 << 20
	tombstoneOverhead = 32
)

// tombstones lists recently removed keys, oldest first. It is not part of the replicated state, and
// starts out empty after a snapshot is loaded. Elements are never overwritten, so copying the
// struct gives a stable view.
type tombstones struct {
	list    []tombstone
	bytes   int    // total size of list
	dropped int    // bytes trimmed from list but still pinned by its backing array
	floor   uint64 // list is complete for all entries after this log index
	index   uint64 // log index of the entry being applied
}

type tombstone struct {
	index uint64
	key   string
}

// add records that the current entry removed key, discarding the oldest tombstones if necessary.
func (t *tombstones) add(key []byte) {
	t.list = append(t.list, tombstone{t.index, string(key)})
	t.bytes += len(key) + tombstoneOverhead

	for t.bytes > maxTombstoneBytes {
		oldest := t.list[0]
		t.list = t.list[1:]
		t.floor = oldest.index
		t.bytes -= len(oldest.key) + tombstoneOverhead
		t.dropped += len(oldest.key) + tombstoneOverhead
	}

	if t.dropped > maxTombstoneBytes/4 {
		t.list = slices.Clone(t.list)
		t.dropped = 0
	}
}

// after returns the sorted keys under prefix, beginning at start, that were removed after the given
// log index. Some of them may have been recreated since.
func (t *tombstones) after(index uint64, prefix, start string) (keys []string) {
	first := sort.Search(len(t.list), func(i int) bool { return t.list[i].index > index })
	for _, removed := range t.list[first:] {
		if strings.HasPrefix(removed.key, prefix) && removed.key >= start {
			keys = append(keys, removed.key)
		}
	}

	slices.Sort(keys)
	return slices.Compact(keys)
}
