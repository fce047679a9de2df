package kv

import (
	"iter"
	"strings"
)

// Changes calls visit for each key with a prefix that was written or removed after a position, in
// byte order. A removed key has the zero Item. Changes returns the position of the items, or
// ErrTooOld or ErrAhead. The caller must not change the values.
func (t Items) Changes(prefix string, since Position, visit func(key string, it Item)) (Position, error) {
	if err := t.checkPosition(since); err != nil {
		return Position{}, err
	}
	for key, it := range t.changedBehindPages(prefix, since) {
		visit(key, it)
	}
	for key, it := range t.changedAfter(since.base, prefix, since.next) {
		visit(key, it)
	}
	return t.position(), nil
}

// ChangesPage is like Changes but has the limits of Scan. If more is false, a client that has applied
// this page and the earlier ones has a copy of these items.
func (t Items) ChangesPage(
	prefix string, since Position, limit, maxBytes int, visit func(key string, it Item),
) (next Position, more bool, err error) {
	if err := t.checkPosition(since); err != nil {
		return Position{}, false, err
	}
	key, isFull := visitPage(t.changedAfter(since.base, prefix, since.next), limit, maxBytes, visit)
	if isFull {
		next = Position{base: since.base, round: since.round, next: key, newest: t.index}
		if since.next == "" {
			next.round = t.position().base
		}
		return next, true, nil
	}
	for range t.changedBehindPages(prefix, since) {
		return Position{base: since.round, newest: t.index}, true, nil // another round is necessary
	}
	return t.position(), false, nil
}

// position returns the position of a complete copy of the items.
func (t Items) position() Position { return Position{base: stamp{t.rev, t.index}, newest: t.index} }

// checkPosition returns an error unless the items can tell all changes after a position.
func (t Items) checkPosition(p Position) error {
	if p.newest > t.index {
		return ErrAhead
	}
	for _, s := range [...]stamp{p.base, p.round} {
		if s != (stamp{}) && s.index < t.removals.floor {
			return ErrTooOld
		}
	}
	return nil
}

// changedBehindPages returns the changes to keys that earlier pages in this round already covered.
func (t Items) changedBehindPages(prefix string, p Position) iter.Seq2[string, Item] {
	return func(yield func(string, Item) bool) {
		if p.next == "" {
			return
		}
		for key, it := range t.changedAfter(p.round, prefix, "") {
			if key >= p.next || !yield(key, it) {
				return
			}
		}
	}
}

// changedAfter returns the keys with a prefix, from start on, that were written or removed after a
// state. It merges the newer records of the tree with the removals, in byte order.
func (t Items) changedAfter(s stamp, prefix, start string) iter.Seq2[string, Item] {
	return func(yield func(string, Item) bool) {
		var removed []string
		if s != (stamp{}) {
			removed = t.removals.after(s.index, prefix, start)
		}
		for r := range t.newerRecords(s.rev, prefix, start) {
			for ; len(removed) > 0 && removed[0] <= r.key(); removed = removed[1:] {
				existsAgain := removed[0] == r.key()
				if !existsAgain && !yield(removed[0], Item{}) {
					return
				}
			}
			if !yield(r.key(), r.item()) {
				return
			}
		}
		for _, key := range removed {
			if !yield(key, Item{}) {
				return
			}
		}
	}
}

// newerRecords returns the records with a prefix, from start on, whose revision is above rev.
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

// ascendNewer is like ascend, for the records whose revision is above rev. It skips each page whose summary
// shows no such record, so its cost depends on the number of changes and not on the number of keys.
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
		from = "" // as in ascend
	}
	return true
}
