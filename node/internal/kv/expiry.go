package kv

import "encoding/binary"

// Keys with the same deadline form a group, and expire in the same entry. See "Expiry" in
// docs/internals/state.md. Changing these limits requires a new format.
const (
	// maxExpiredPerEntry limits how many expired keys, results and idempotency keys each entry removes,
	// so that applying an entry stays fast when many of them expire together. From Format9, an entry
	// goes on to finish the group of keys that it has begun.
	maxExpiredPerEntry = 1024

	// MaxExpiryGroup is the size of the largest group, and more than one entry can write. Keys that share
	// a deadline in greater numbers, as after an import, expire separately.
	MaxExpiryGroup = 24 << 10
)

// expireItems removes some of the keys that are due, and sets the current entry's expiryBudget.
func (m *Machine) expireItems() {
	m.expiryBudget = 0
	if m.Format() < Format9 {
		m.expireInOrder()
		return
	}

	// Working from both ends keeps a burst from delaying the keys before or after it.
	newestFirst := m.index%2 == 1
	for removed := 0; m.hasOverdueKeys(); {
		if removed >= maxExpiredPerEntry {
			m.expiryBudget = maxExpiredPerEntry + MaxExpiryGroup - removed
			return
		}

		_, deadline := m.keys.nextToExpire()
		if newestFirst {
			deadline = m.keys.lastDeadlineUntil(m.expiryTime())
		}

		count := m.keys.countWithDeadline(deadline)
		if count > MaxExpiryGroup {
			count = maxExpiredPerEntry - removed
		}
		m.keys.removeWithDeadline(deadline, count)
		removed += count
	}
}

// expireInOrder is how keys expire before Format9.
func (m *Machine) expireInOrder() {
	for i := 0; i < maxExpiredPerEntry && m.hasOverdueKeys(); i++ {
		key, _ := m.keys.nextToExpire()
		m.keys.remove(key)
	}
}

// expireNamedKeys removes the overdue keys that a write names, so that it need not wait for a burst to end.
func (m *Machine) expireNamedKeys(c *Command) {
	if m.expiryBudget == 0 {
		return
	}
	if c.Op != OpTxn {
		m.expireIfOverdue(unsafeString(c.Key))
		return
	}

	// An optimistic transaction has already read its keys, and would conflict until the burst had ended.
	if c.Txn.Optimistic {
		return
	}
	for i := range c.Txn.Checks {
		if r := &c.Txn.Checks[i].Range; !r.IsPrefix {
			m.expireIfOverdue(r.Key)
		}
	}
	for i := range c.Txn.Changes {
		if change := &c.Txn.Changes[i]; change.Kind != ChangeDeletePrefix {
			m.expireIfOverdue(unsafeString(change.Key))
		}
	}
}

// expireIfOverdue removes an overdue key along with its group, unless that would exceed expiryBudget.
func (m *Machine) expireIfOverdue(key string) {
	deadline := m.keys.items.lookup(key).deadline
	if m.expiryBudget == 0 || !m.isOverdue(deadline) {
		return
	}

	switch count := m.keys.countWithDeadline(deadline); {
	case count > MaxExpiryGroup:
		m.keys.remove(key)
		m.expiryBudget--
	case count <= m.expiryBudget:
		m.keys.removeWithDeadline(deadline, count)
		m.expiryBudget -= count
	}
}

func (m *Machine) expiryTime() uint64 { return m.clock.now + faultClockSkew() }

func (m *Machine) isOverdue(deadline uint64) bool { return deadline != 0 && deadline <= m.expiryTime() }

func (m *Machine) hasOverdueKeys() bool {
	_, deadline := m.keys.nextToExpire()
	return m.isOverdue(deadline)
}

// NextExpiry returns how many nanoseconds after the last entry the next key will expire. It returns
// false if no key has a TTL.
func (m *Machine) NextExpiry() (uint64, bool) {
	_, deadline := m.keys.nextToExpire()
	return deadline - min(deadline, m.clock.now), deadline != 0
}

// nextToExpire returns the key with the earliest deadline. The deadline is zero if no key has a
// TTL.
func (s *keyspace) nextToExpire() (key string, deadline uint64) {
	s.deadlines.ascend("", func(r record) bool {
		key, deadline = parseDeadlineKey(r.key())
		return false
	})
	return key, deadline
}

// lastDeadlineUntil returns the latest deadline that is not after now, or zero if there is none.
func (s *keyspace) lastDeadlineUntil(now uint64) uint64 {
	for indexKey := range s.deadlines.descending(Range{IsPrefix: true, End: prefixEnd(deadlineRange(now).Key)}) {
		_, deadline := parseDeadlineKey(indexKey)
		return deadline
	}
	return 0
}

func (s *keyspace) countWithDeadline(deadline uint64) int {
	return int(s.deadlines.Summarize(deadlineRange(deadline)).Count)
}

// removeWithDeadline removes the first count keys that have the given deadline. There must be that many.
func (s *keyspace) removeWithDeadline(deadline uint64, count int) {
	keys := make([]string, 0, count)
	s.deadlines.ascend(deadlineRange(deadline).Key, func(r record) bool {
		keys = append(keys, r.key()[deadlineBytes:])
		return len(keys) < count
	})

	for _, key := range keys {
		s.remove(key)
	}
}

// deadlineRange selects the part of the deadline index that has the given deadline.
func deadlineRange(deadline uint64) Range {
	return Range{Key: unsafeString(deadlineKey(deadline, "")), IsPrefix: true}
}

// parseDeadlineKey is the inverse of deadlineKey.
func parseDeadlineKey(indexKey string) (key string, deadline uint64) {
	return indexKey[deadlineBytes:], binary.BigEndian.Uint64([]byte(indexKey[:deadlineBytes]))
}
