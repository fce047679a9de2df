package kv

import (
	"encoding/binary"
	"math"
	"strconv"
)

// ChangeKind identifies the type of a Change.
type ChangeKind uint8

// These are the changes that a transaction can make.
const (
	ChangePut          ChangeKind = iota // stores Value, with an optional TTL
	ChangeDelete                         // removes the key if it exists
	ChangeAdd                            // adds Delta to a decimal value (0 if missing); TTL only applies to a new key
	ChangeDeletePrefix                   // removes all keys that start with Key
	ChangeTouch                          // resets an existing key's TTL without changing its revision
	changeEnd
)

// A Change is a single write within a transaction.
type Change struct {
	Kind  ChangeKind
	Key   []byte
	Value []byte
	Delta int64
	TTL   uint64 // in nanoseconds of cluster time; zero means no expiry
}

// A keyspace holds the keys and values, plus an index of when they expire.
type keyspace struct {
	items      tree
	deadlines  tree             // one empty record per key with a deadline; see deadlineKey
	tombstones tombstones       // not part of the replicated state
	onChange   func(key string) // optional; set by Machine.OnChange
}

// deadlineKey returns an index key that sorts by deadline and then by key.
func deadlineKey(deadline uint64, key string) []byte {
	b := binary.BigEndian.AppendUint64(nil, deadline)
	return append(b, key...)
}

const deadlineBytes = 8

// store adds or replaces a record. oldDeadline is the deadline of the record being replaced, or
// zero if there is none.
func (s *keyspace) store(r record, oldDeadline uint64) {
	s.items.set(r)

	deadline := r.item().Deadline
	if deadline == oldDeadline {
		return
	}
	if oldDeadline != 0 {
		s.deadlines.delete(deadlineKey(oldDeadline, r.key()))
	}
	if deadline != 0 {
		s.deadlines.set(keyRecord(deadlineKey(deadline, r.key())))
	}
}

// remove deletes key if it exists.
func (s *keyspace) remove(key []byte) {
	old, found := s.items.Get(key)
	if !found {
		return
	}

	s.items.delete(key)
	if !faultHideRemoval(old) {
		s.tombstones.add(key)
	}
	if old.Deadline != 0 {
		s.deadlines.delete(deadlineKey(old.Deadline, unsafeString(key)))
	}
	s.notify(key)
}

func (s *keyspace) notify(key []byte) {
	if s.onChange != nil {
		s.onChange(unsafeString(key))
	}
}

// change applies c at the given revision and cluster time. It returns the new value for ChangeAdd,
// or the number of keys removed for ChangeDeletePrefix. ok is false if a ChangeAdd overflows or the
// existing value is not a number.
func (s *keyspace) change(c *Change, rev, now uint64) (number int64, ok bool) {
	if c.Kind == ChangeDeletePrefix {
		return s.removePrefix(unsafeString(c.Key)), true
	}

	old, found := s.items.Get(c.Key)
	next := Item{Value: c.Value, Rev: rev, Writes: old.Writes + 1}
	if c.TTL != 0 {
		next.Deadline = now + c.TTL
	}

	switch c.Kind {
	case ChangeDelete:
		s.remove(c.Key)
		return 0, true
	case ChangeTouch:
		if found {
			touched := old
			touched.Deadline = next.Deadline
			s.store(newRecord(c.Key, touched), old.Deadline)
		}
		return 0, true
	case ChangeAdd:
		number, ok = addDecimal(old.Value, found, c.Delta)
		if !ok {
			return 0, false
		}
		next.Value = strconv.AppendInt(nil, number, 10)
		if found {
			next.Deadline = old.Deadline
		}
	}

	s.store(newRecord(c.Key, next), old.Deadline)
	s.notify(c.Key)
	return number, true
}

// addDecimal adds delta to a decimal value. It returns false if the value is not a number or the
// sum overflows an int64.
func addDecimal(value []byte, found bool, delta int64) (int64, bool) {
	if !found {
		return delta, true
	}
	n, err := strconv.ParseInt(unsafeString(value), 10, 64)
	overflows := delta > 0 && n > math.MaxInt64-delta
	underflows := delta < 0 && n < math.MinInt64-delta
	return n + delta, err == nil && !overflows && !underflows
}

// removePrefix deletes all keys under prefix and returns the number deleted.
func (s *keyspace) removePrefix(prefix string) (removed int64) {
	before := Items{version: s.items.view()} // iterate over a view, since the loop modifies the tree
	for key := range before.All(prefix, "") {
		s.remove([]byte(key))
		removed++
	}
	return removed
}

// nextToExpire returns the key with the earliest deadline. The deadline is zero if no key has a
// TTL.
func (s *keyspace) nextToExpire() (key string, deadline uint64) {
	s.deadlines.ascend("", func(r record) bool {
		key = r.key()[deadlineBytes:]
		deadline = binary.BigEndian.Uint64([]byte(r.key()[:deadlineBytes]))
		return false
	})
	return key, deadline
}
