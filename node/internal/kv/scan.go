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
	return items.ascending(Range{Key: prefix, IsPrefix: true, Start: start})
}

// Backward iterates over the keys under prefix in descending order. If before is not empty, it is
// an exclusive upper bound.
func (items Items) Backward(prefix, before string) iter.Seq2[string, Item] {
	return items.descending(Range{Key: prefix, IsPrefix: true, End: before})
}

func (v version) ascending(r Range) iter.Seq2[string, Item] {
	from, to := r.Bounds()
	return func(yield func(string, Item) bool) {
		v.ascend(from, func(r record) bool {
			return (to == "" || r.key() < to) && yield(r.key(), r.item())
		})
	}
}

func (v version) descending(r Range) iter.Seq2[string, Item] {
	from, to := r.Bounds()
	return func(yield func(string, Item) bool) {
		if v.root != nil {
			v.root.descend(to, func(r record) bool { return r.key() >= from && yield(r.key(), r.item()) })
		}
	}
}

// Paging determines what goes into a page. The first key is included even if it exceeds the limits.
type Paging struct {
	MaxKeys  int
	MaxBytes int  // total size of the keys and values
	KeysOnly bool // omit the values, which then don't count towards MaxBytes
}

// Scan calls visit for the first page of keys in r, in byte order or its reverse. If it stops early,
// more is true and next is the first remaining key. The caller must not modify the values.
func (items Items) Scan(r Range, reverse bool, p Paging, visit func(key string, it Item)) (next string, more bool) {
	if reverse {
		return p.visit(items.descending(r), visit)
	}
	return p.visit(items.ascending(r), visit)
}

// visit calls f for the first page of a sequence. Its results are the same as Scan's.
func (p Paging) visit(all iter.Seq2[string, Item], f func(string, Item)) (next string, more bool) {
	keys, bytes := 0, 0
	for key, it := range all {
		if p.KeysOnly {
			it.Value = nil
		}

		bytes += len(key) + len(it.Value)
		pageFull := keys >= p.MaxKeys || bytes > p.MaxBytes
		if pageFull && keys > 0 {
			return strings.Clone(key), true // clone to avoid pinning the whole record
		}
		keys++
		f(key, it)
	}
	return "", false
}
