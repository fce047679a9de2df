package kv

import (
	"slices"
	"sort"
	"strings"
	"sync"
)

// A node keeps up to maxTombstoneBytes of tombstones. Each one counts as the length of its key plus
// tombstoneOverhead.
const (
	maxTombstoneBytes = 8 << 20
	tombstoneOverhead = 32
)

// runBytes is the size at which a run of tombstones is complete.
const runBytes = 64 << 10

// tombstones lists recently removed keys, oldest first. It is not part of the replicated state, and
// starts out empty after a snapshot is loaded. Elements are never overwritten, so copying the
// struct gives a stable view.
//
// The list is divided into runs that are sorted at most once, so that reading it in key order, one
// page at a time, does not sort all of it for each page.
type tombstones struct {
	runs      []*tombstoneRun
	tail      []tombstone // newer than any in runs
	tailBytes int
	forgotten int    // number of tombstones at the start of runs[0] that no longer count
	bytes     int    // total size of the rest
	floor     uint64 // the list is complete for all entries after this log index
	index     uint64 // log index of the entry being applied
}

type tombstone struct {
	index uint64
	key   string
}

type tombstoneRun struct {
	list  []tombstone
	order func() []uint16 // caches keyOrder(list, "")
}

// add records that the current entry removed key, discarding the oldest tombstones if necessary.
func (t *tombstones) add(key string) {
	t.tail = append(t.tail, tombstone{t.index, strings.Clone(key)})
	t.tailBytes += len(key) + tombstoneOverhead
	t.bytes += len(key) + tombstoneOverhead

	if t.tailBytes >= runBytes {
		list := packTombstones(t.tail)
		t.runs = append(t.runs, &tombstoneRun{list, sync.OnceValue(func() []uint16 { return keyOrder(list, "") })})
		t.tail, t.tailBytes = nil, 0
	}

	for t.bytes > maxTombstoneBytes {
		oldest := t.runs[0].list[t.forgotten]
		t.floor = oldest.index
		t.bytes -= len(oldest.key) + tombstoneOverhead
		t.forgotten++
		if t.forgotten == len(t.runs[0].list) {
			t.runs, t.forgotten = slices.Clone(t.runs[1:]), 0
		}
	}
}

// packTombstones returns a copy of list whose keys share one allocation. Separate ones would fragment
// the heap, as records do; see Machine.Repack.
func packTombstones(list []tombstone) []tombstone {
	keys := make([]string, len(list))
	for i := range list {
		keys[i] = list[i].key
	}

	rest := strings.Join(keys, "")
	list = slices.Clone(list)
	for i, key := range keys {
		list[i].key, rest = rest[:len(key)], rest[len(key):]
	}
	return list
}

// keyOrder returns the positions in list of the keys under prefix, sorted by key.
func keyOrder(list []tombstone, prefix string) (order []uint16) {
	for i := range list {
		if strings.HasPrefix(list[i].key, prefix) {
			order = append(order, uint16(i))
		}
	}
	slices.SortFunc(order, func(a, b uint16) int { return strings.Compare(list[a].key, list[b].key) })
	return order
}

// after returns the keys under prefix, beginning at start, that were removed after the given log
// index, which must not be below the floor. Some of them may have been recreated since.
func (t *tombstones) after(index uint64, prefix, start string) removedKeys {
	keys := removedKeys{index: index, prefix: prefix}
	start = max(prefix, start)
	seek := func(list []tombstone, order []uint16) {
		first := sort.Search(len(order), func(i int) bool { return list[order[i]].key >= start })
		keys.insert(runCursor{list, order[first:]})
	}

	tail := t.tail[sort.Search(len(t.tail), func(i int) bool { return t.tail[i].index > index }):]
	seek(tail, keyOrder(tail, prefix))
	for _, run := range slices.Backward(t.runs) {
		if run.list[len(run.list)-1].index <= index {
			break
		}
		seek(run.list, run.order())
	}
	return keys
}

// removedKeys merges runs of tombstones into a single sorted sequence without duplicates.
type removedKeys struct {
	index   uint64
	prefix  string
	cursors []runCursor // in descending order of their next keys
}

// A runCursor holds the tombstones of one run that have yet to be read.
type runCursor struct {
	list  []tombstone
	order []uint16
}

func (c runCursor) next() *tombstone { return &c.list[c.order[0]] }

// insert advances c to its next relevant key and adds it to the cursors, unless it has none.
func (k *removedKeys) insert(c runCursor) {
	for ; len(c.order) > 0 && strings.HasPrefix(c.next().key, k.prefix); c.order = c.order[1:] {
		if c.next().index > k.index {
			i := sort.Search(len(k.cursors), func(i int) bool { return k.cursors[i].next().key < c.next().key })
			k.cursors = slices.Insert(k.cursors, i, c)
			return
		}
	}
}

// next consumes and returns the smallest remaining key. ok is false if there is none.
func (k *removedKeys) next() (key string, ok bool) {
	for len(k.cursors) > 0 {
		last := len(k.cursors) - 1
		c := k.cursors[last]
		if ok && c.next().key != key {
			break
		}

		key, ok = c.next().key, true
		k.cursors = k.cursors[:last]
		k.insert(runCursor{c.list, c.order[1:]})
	}
	return key, ok
}
