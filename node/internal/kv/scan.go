package kv

import (
	"iter"
	"strings"
)

// Items is a read-only view of all keys at a particular log index. It is not affected by later
// changes to the Machine.
type Items struct {
	version
	index      uint64
	now        uint64
	rev        uint64 // the last revision assigned
	tombstones tombstones
}

// Items returns a view of the current keys in constant time. It may be called from multiple
// goroutines, but not while an entry is being applied.
func (m *Machine) Items() Items {
	return Items{m.keys.items.view(), m.index, m.clock.now, m.rev, m.keys.tombstones}
}

// Index returns the log index at which the view was taken.
func (items Items) Index() uint64 { return items.index }

// Now returns the cluster time at which the view was taken, in nanoseconds.
func (items Items) Now() uint64 { return items.now }

// All iterates over the keys under prefix in byte order, beginning at start.
func (items Items) All(prefix, start string) iter.Seq2[string, Item] {
	return func(yield func(string, Item) bool) {
		items.ascend(max(prefix, start), func(r record) bool {
			return strings.HasPrefix(r.key(), prefix) && yield(r.key(), r.item())
		})
	}
}

// Backward iterates over the keys under prefix in descending order. If before is not empty, it is
// an exclusive upper bound.
func (items Items) Backward(prefix, before string) iter.Seq2[string, Item] {
	end := prefixEnd(prefix)
	endsEarlier := before != "" && (end == "" || before < end)
	if endsEarlier {
		end = before
	}

	return func(yield func(string, Item) bool) {
		if items.root != nil {
			items.root.descend(end, func(r record) bool {
				return strings.HasPrefix(r.key(), prefix) && yield(r.key(), r.item())
			})
		}
	}
}

// Scan calls visit for the keys under prefix in byte order, beginning at start. It visits at most
// limit keys and maxBytes of keys and values, except that the first key is always visited. If it
// stops early, more is true and next is the first remaining key. The caller must not modify the
// values.
func (items Items) Scan(prefix, start string, limit, maxBytes int, visit func(key string, it Item)) (next string, more bool) {
	return visitPage(items.All(prefix, start), limit, maxBytes, visit)
}

// visitPage calls visit for the first page of a sequence, applying the limits described for Scan.
func visitPage(all iter.Seq2[string, Item], limit, maxBytes int, visit func(string, Item)) (next string, more bool) {
	visited := 0
	for key, it := range all {
		maxBytes -= len(key) + len(it.Value)
		pageFull := visited >= limit || maxBytes < 0
		if pageFull && visited > 0 {
			return strings.Clone(key), true // clone to avoid pinning the whole record
		}
		visited++
		visit(key, it)
	}
	return "", false
}
