package kv

import (
	"encoding/binary"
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
	b := binary.BigEndian.AppendUint64(make([]byte, 0, deadlineBytes+len(key)), deadline)
	return append(b, key...)
}

const deadlineBytes = 8

// store adds or replaces a record. oldDeadline is the deadline of the record being replaced, or
// zero if there is none.
func (s *keyspace) store(r record, oldDeadline uint64) {
	s.items.set(r)
	if r.deadline == oldDeadline {
		return
	}
	if oldDeadline != 0 {
		s.deadlines.delete(unsafeString(deadlineKey(oldDeadline, r.key())))
	}
	if r.deadline != 0 {
		s.deadlines.set(keyRecord(deadlineKey(r.deadline, r.key())))
	}
}

// remove deletes key if it exists.
func (s *keyspace) remove(key string) {
	old := s.items.delete(key)
	if !old.exists() {
		return
	}

	if !faultHideRemoval(old.item()) {
		s.tombstones.add(key)
	}
	if old.deadline != 0 {
		s.deadlines.delete(unsafeString(deadlineKey(old.deadline, key)))
	}
	s.notify(key)
}

func (s *keyspace) notify(key string) {
	if s.onChange != nil {
		s.onChange(key)
	}
}

// result returns the record that c leaves in place of old, given its revision and the cluster time.
// Either record is zero if the key is absent. sum is the new value for ChangeAdd, and ok is false if
// that overflows or the existing value is not a number.
func (c *Change) result(old record, rev, now uint64) (next record, sum int64, ok bool) {
	it := Item{Value: c.Value, Rev: rev, Writes: 1}
	if old.exists() {
		it.Writes += old.item().Writes
	}
	if c.TTL != 0 {
		it.Deadline = now + c.TTL
	}

	switch c.Kind {
	case ChangeDelete, ChangeDeletePrefix:
		return record{}, 0, true
	case ChangeTouch:
		if old.exists() {
			old.deadline = it.Deadline
		}
		return old, 0, true
	case ChangeAdd:
		sum = c.Delta
		if old.exists() {
			if sum, ok = old.add(c.Delta); !ok {
				return old, 0, false
			}
			it.Deadline = old.deadline
		}
		it.Value = strconv.AppendInt(make([]byte, 0, 1+maxDigits), sum, 10)
	}
	return newRecord(c.Key, it), sum, true
}

// commit applies c, given the records before and after it.
func (s *keyspace) commit(c *Change, old, next record) {
	key := unsafeString(c.Key)
	switch {
	case c.Kind == ChangeDeletePrefix:
		s.removePrefix(key)
	case !next.exists():
		s.remove(key)
	default:
		s.store(next, old.deadline)
		if c.Kind != ChangeTouch {
			s.notify(key)
		}
	}
}

// removePrefix deletes all keys under prefix.
func (s *keyspace) removePrefix(prefix string) {
	var keys []string
	for key := range s.items.ascending(Range{Key: prefix, IsPrefix: true}) {
		keys = append(keys, key)
	}
	for _, key := range keys {
		s.remove(key)
	}
}
