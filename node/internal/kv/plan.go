package kv

import (
	"strings"

	"github.com/tidwall/btree"
)

// A plan works out the effect of a transaction's changes without making them. Its cost depends only
// on the number of changes, so a transaction that fails is cheap however many keys it would delete.
type plan struct {
	base  version
	steps []step // one for each change

	growth     int64 // change in the data size
	shortLived int64 // how much of the growth is eligible for the quota's reserve

	// The planned state is base without the keys under the deleted prefixes, overlaid with the
	// written keys. Deleting a prefix absorbs the entries under it from both maps.
	deleted btree.Map[string, usage] // what each prefix held in base
	written btree.Map[string, step]  // old is the record beneath the overlay
}

// A step holds a key's record before and after a change. Both are zero for ChangeDeletePrefix.
type step struct{ old, next record }

// usage is the number and data size of some keys, or the difference between two such amounts.
type usage struct{ keys, bytes int64 }

func (u usage) plus(v usage) usage  { return usage{u.keys + v.keys, u.bytes + v.bytes} }
func (u usage) minus(v usage) usage { return usage{u.keys - v.keys, u.bytes - v.bytes} }

func (t totals) usage() usage { return usage{int64(t.Count), t.bytes} }

func (s step) growth() usage { return s.next.totals().usage().minus(s.old.totals().usage()) }

// add plans c with the given revision and cluster time. It returns the new value for ChangeAdd, or
// the number of keys removed for ChangeDeletePrefix. ok is false if a ChangeAdd fails.
func (p *plan) add(c *Change, rev, now uint64) (number int64, ok bool) {
	key := unsafeString(c.Key)
	if c.Kind == ChangeDeletePrefix {
		removed := p.deletePrefix(key)
		p.steps = append(p.steps, step{})
		p.growth -= removed.bytes
		return removed.keys, true
	}

	overlay, wasWritten := p.written.Get(key)
	if !wasWritten && !p.isDeleted(key) {
		overlay.old = p.base.lookup(key)
		overlay.next = overlay.old
	}

	s := step{old: overlay.next}
	s.next, number, ok = c.result(s.old, rev, now)
	p.written.Set(key, step{overlay.old, s.next})
	p.steps = append(p.steps, s)

	growth := s.growth().bytes
	p.growth += growth
	p.shortLived += shortLivedPart(growth, c.TTL)
	return number, ok
}

// isDeleted reports whether key is under a deleted prefix. These are never nested, so only the
// closest one can match.
func (p *plan) isDeleted(key string) (deleted bool) {
	p.deleted.Descend(key, func(prefix string, _ usage) bool {
		deleted = strings.HasPrefix(key, prefix)
		return false
	})
	return deleted
}

// deletePrefix removes the keys under prefix from the planned state and returns their usage.
func (p *plan) deletePrefix(prefix string) (removed usage) {
	if !p.isDeleted(prefix) {
		inBase := p.base.totals(Range{Key: prefix, IsPrefix: true}).usage()
		removed = inBase
		for _, earlier := range takePrefix(&p.deleted, prefix) {
			removed = removed.minus(earlier)
		}
		p.deleted.Set(prefix, inBase)
	}

	for _, s := range takePrefix(&p.written, prefix) {
		removed = removed.plus(s.growth())
	}
	return removed
}

// takePrefix removes the entries under prefix from m and returns their values.
func takePrefix[V any](m *btree.Map[string, V], prefix string) (values []V) {
	var keys []string
	m.Ascend(prefix, func(key string, value V) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		keys = append(keys, key)
		values = append(values, value)
		return true
	})

	for _, key := range keys {
		m.Delete(key)
	}
	return values
}
