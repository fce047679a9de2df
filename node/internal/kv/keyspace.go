package kv

import (
	"encoding/binary"
	"math"
	"strconv"
)

// ChangeKind is the kind of a write in a transaction.
type ChangeKind uint8

// The kinds of changes.
const (
	ChangePut          ChangeKind = iota // stores Value; the key expires after TTL, unless that is 0
	ChangeDelete                         // removes the key, if it exists
	ChangeAdd                            // adds Delta to a decimal value; a missing key counts as 0, and only it gets the TTL
	ChangeDeletePrefix                   // removes all keys that begin with Key
	ChangeTouch                          // gives the key a new TTL, if it exists, and keeps its revision
	changeEnd
)

// Change is a write in a transaction.
type Change struct {
	Kind  ChangeKind
	Key   []byte
	Value []byte
	Delta int64
	TTL   uint64 // nanoseconds of the cluster clock
}

// keyspace has the keys with their values, and the order in which they expire.
type keyspace struct {
	items    tree
	due      tree             // has a record without a value for each key with a deadline: see dueKey
	removals removals         // not part of the state
	onChange func(key string) // may be nil: see Machine.OnChange
}

// dueKey returns a key that sorts by the deadline first.
func dueKey(deadline uint64, key string) []byte {
	b := binary.BigEndian.AppendUint64(nil, deadline)
	return append(b, key...)
}

const deadlineBytes = 8

// store adds or replaces a record. oldDeadline is that of the record that it replaces, or 0.
func (s *keyspace) store(r record, oldDeadline uint64) {
	s.items.set(r)
	deadline := r.item().Deadline
	if deadline == oldDeadline {
		return
	}
	if oldDeadline != 0 {
		s.due.delete(dueKey(oldDeadline, r.key()))
	}
	if deadline != 0 {
		s.due.set(keyRecord(dueKey(deadline, r.key())))
	}
}

// remove removes a key, if it exists.
func (s *keyspace) remove(key []byte) {
	old, found := s.items.Get(key)
	if !found {
		return
	}
	s.items.delete(key)
	if !hidesRemoval(old) {
		s.removals.add(key)
	}
	if old.Deadline != 0 {
		s.due.delete(dueKey(old.Deadline, stringOf(key)))
	}
	s.notify(key)
}

func (s *keyspace) notify(key []byte) {
	if s.onChange != nil {
		s.onChange(stringOf(key))
	}
}

// change executes a change with a revision at a time of the cluster clock. number is the new value
// for ChangeAdd, and how many keys were removed for ChangeDeletePrefix. If ok is false, ChangeAdd
// has met a value that is not a number, or an overflow.
func (s *keyspace) change(c *Change, rev, now uint64) (number int64, ok bool) {
	if c.Kind == ChangeDeletePrefix {
		return s.removePrefix(stringOf(c.Key)), true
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
		number, ok = sum(old.Value, found, c.Delta)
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

// sum adds delta to a decimal value, and reports whether that is possible in 64 bits.
func sum(value []byte, found bool, delta int64) (int64, bool) {
	if !found {
		return delta, true
	}
	n, err := strconv.ParseInt(stringOf(value), 10, 64)
	overflows := delta > 0 && n > math.MaxInt64-delta
	underflows := delta < 0 && n < math.MinInt64-delta
	return n + delta, err == nil && !overflows && !underflows
}

// removePrefix removes the keys that begin with prefix, and returns how many there were.
func (s *keyspace) removePrefix(prefix string) (removed int64) {
	before := Items{version: s.items.view()} // the loop must not read the tree that it changes
	for key := range before.All(prefix, "") {
		s.remove([]byte(key))
		removed++
	}
	return removed
}

// firstDue returns the key that expires first, and its deadline, which is 0 if no key has one.
func (s *keyspace) firstDue() (key string, deadline uint64) {
	s.due.ascend("", func(r record) bool {
		key = r.key()[deadlineBytes:]
		deadline = binary.BigEndian.Uint64([]byte(r.key()[:deadlineBytes]))
		return false
	})
	return key, deadline
}
