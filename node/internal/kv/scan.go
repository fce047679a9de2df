package kv

import (
	"iter"
	"strings"
)

// Items are all keys and their items at one log index. They do not change when the Machine does.
type Items struct {
	version
	index    uint64
	now      uint64
	rev      uint64 // the last revision that was given out
	removals removals
}

// Items returns the current keys and their items, in constant time. Several goroutines may call it
// concurrently, but not while the Machine applies an entry.
func (m *Machine) Items() Items {
	return Items{m.keys.items.view(), m.index, m.clock.now, m.rev, m.keys.removals}
}

// Index returns the log index of the items.
func (t Items) Index() uint64 { return t.index }

// Now returns the cluster time of the items, in nanoseconds.
func (t Items) Now() uint64 { return t.now }

// All returns the keys that begin with prefix and are not less than start, in byte order.
func (t Items) All(prefix, start string) iter.Seq2[string, Item] {
	return func(yield func(string, Item) bool) {
		t.ascend(max(prefix, start), func(r record) bool {
			return strings.HasPrefix(r.key(), prefix) && yield(r.key(), r.item())
		})
	}
}

// Backward returns the keys that begin with prefix and are less than before, the greatest first. If
// before is empty, there is no upper bound.
func (t Items) Backward(prefix, before string) iter.Seq2[string, Item] {
	end := prefixEnd(prefix)
	endsEarlier := before != "" && (end == "" || before < end)
	if endsEarlier {
		end = before
	}
	return func(yield func(string, Item) bool) {
		if t.root != nil {
			t.root.descend(end, func(r record) bool {
				return strings.HasPrefix(r.key(), prefix) && yield(r.key(), r.item())
			})
		}
	}
}

// Scan calls visit for the keys that begin with prefix and are not less than start, in byte order.
// It stops before it exceeds limit keys, or maxBytes of keys and values together, but visits at
// least one key if there is any. more reports whether keys are left, and next is the first of them.
// The caller must not change the values.
func (t Items) Scan(prefix, start string, limit, maxBytes int, visit func(key string, it Item)) (next string, more bool) {
	return visitPage(t.All(prefix, start), limit, maxBytes, visit)
}

// visitPage calls visit for the first items of all, as Scan describes it.
func visitPage(all iter.Seq2[string, Item], limit, maxBytes int, visit func(string, Item)) (next string, more bool) {
	visited := 0
	for key, it := range all {
		maxBytes -= len(key) + len(it.Value)
		isFull := visited >= limit || maxBytes < 0
		if isFull && visited > 0 {
			return strings.Clone(key), true // a clone does not keep the record in memory
		}
		visited++
		visit(key, it)
	}
	return "", false
}
