package kv

import (
	"iter"
	"strings"
)

// Changes calls visit, in byte order, for each key under prefix that has been written or removed
// since the given position. A removed key is reported with the zero Item. It returns the new
// position, or fails with ErrTooOld or ErrAhead. The caller must not modify the values.
func (items Items) Changes(prefix string, since Position, visit func(key string, it Item)) (Position, error) {
	since, err := items.resume(prefix, since)
	if err != nil {
		return Position{}, err
	}

	for key, it := range items.changedOnEarlierPages(prefix, since) {
		visit(key, it)
	}
	for key, it := range items.changedAfter(since.base, prefix, since.next) {
		visit(key, it)
	}
	return items.position(prefix), nil
}

// ChangesPage is like Changes but stops after one page. Once more is false, a client
// that has applied every page holds an exact copy of the keys under prefix.
func (items Items) ChangesPage(
	prefix string, since Position, p Paging, visit func(key string, it Item),
) (next Position, more bool, err error) {
	since, err = items.resume(prefix, since)
	if err != nil {
		return Position{}, false, err
	}

	key, pageFull := p.visit(items.changedAfter(since.base, prefix, since.next), visit)
	if pageFull {
		next = Position{base: since.base, round: since.round, next: key, newest: items.index}
		if since.next == "" {
			next.round = stamp{items.rev, items.index}
		}
		return next, true, nil
	}

	for range items.changedOnEarlierPages(prefix, since) {
		// Keys on earlier pages have changed in the meantime, so start another round.
		return Position{base: since.round, newest: items.index}, true, nil
	}
	return items.position(prefix), false, nil
}

// position returns the position of a client that is fully up to date.
func (items Items) position(prefix string) Position {
	count := items.Summarize(Range{Key: prefix, IsPrefix: true}).Count
	return Position{base: stamp{items.rev, items.index}, newest: items.index, count: count, hasCount: true}
}

// resume returns the position from which to list the changes since p, or an error if they cannot be
// listed in full.
func (items Items) resume(prefix string, p Position) (Position, error) {
	if p.newest > items.index {
		return p, ErrAhead
	}

	isForgotten := func(s stamp) bool { return s != stamp{} && s.index < items.tombstones.floor }
	if !isForgotten(p.base) && !isForgotten(p.round) {
		return p, nil
	}

	// The forgotten removals don't matter if the prefix has as many keys as before, and none is newer.
	now := items.Summarize(Range{Key: prefix, IsPrefix: true})
	if p.hasCount && now.Count == p.count && now.Rev <= p.base.rev {
		return items.position(prefix), nil
	}
	return p, ErrTooOld
}

// changedOnEarlierPages yields the keys that the current round has already passed and that have
// changed since it started.
func (items Items) changedOnEarlierPages(prefix string, p Position) iter.Seq2[string, Item] {
	return func(yield func(string, Item) bool) {
		if p.next == "" {
			return
		}
		for key, it := range items.changedAfter(p.round, prefix, "") {
			if key >= p.next || !yield(key, it) {
				return
			}
		}
	}
}

// changedAfter yields the keys under prefix, beginning at start, that were written or removed after
// state s. It merges the tree's newer records with the tombstones, in byte order.
func (items Items) changedAfter(s stamp, prefix, start string) iter.Seq2[string, Item] {
	return func(yield func(string, Item) bool) {
		var removed removedKeys
		if s != (stamp{}) {
			removed = items.tombstones.after(s.index, prefix, start)
		}

		key, ok := removed.next()
		for r := range items.newerRecords(s.rev, prefix, start) {
			for ; ok && key <= r.key(); key, ok = removed.next() {
				recreated := key == r.key()
				if !recreated && !yield(key, Item{}) {
					return
				}
			}
			if !yield(r.key(), r.item()) {
				return
			}
		}

		for ok && yield(key, Item{}) {
			key, ok = removed.next()
		}
	}
}

// newerRecords yields the records under prefix, beginning at start, whose revision is greater than
// rev.
func (v version) newerRecords(rev uint64, prefix, start string) iter.Seq[record] {
	return func(yield func(record) bool) {
		if v.root == nil {
			return
		}
		v.root.ascendNewer(max(prefix, start), rev, func(r record) bool {
			return strings.HasPrefix(r.key(), prefix) && yield(r)
		})
	}
}

// ascendNewer is like ascend but only visits records whose revision is greater than rev. It uses
// the summaries to skip unchanged pages, so its cost depends on the number of changes rather than
// the number of keys.
func (p *page) ascendNewer(from string, rev uint64, visit func(record) bool) (more bool) {
	if p.summary.Rev <= rev {
		return true
	}
	if p.isLeaf() {
		return p.ascend(from, func(r record) bool { return r.item().Rev <= rev || visit(r) })
	}

	for _, child := range p.children[p.childIndex(from):] {
		if !child.ascendNewer(from, rev, visit) {
			return false
		}
		from = "" // see ascend
	}
	return true
}
