package kv

// Slots is the number of writes that a session can have in flight. The scheme comes from NFS 4.1
// (RFC 8881, 2.10.6.1): sequence number n uses slot n % Slots, and reusing a slot signals that the
// client no longer needs its previous result. This way, a slow write does not hold up any others.
const Slots = 1024

// A slot records the most recent write to use it.
type slot struct {
	seq       uint64 // zero if the slot has never been used
	writtenAt uint64 // cluster time of the write
	result    Result
}

// slot returns the slot that seq maps to.
func (s *session) slot(seq uint64) slot {
	if i := seq % Slots; i < uint64(len(s.slots)) {
		return s.slots[i]
	}
	return slot{}
}

// setSlot stores next in its slot. The session must be writable; see touch.
func (m *Machine) setSlot(s *session, next slot) {
	i := int(next.seq % Slots)
	if missing := i + 1 - len(s.slots); missing > 0 {
		s.slots = append(s.slots, make([]slot, missing)...)
	}

	m.countSlot(&s.slots[i], -1)
	m.countSlot(&next, 1)
	s.slots[i] = next
}

// countSlot adds s to the machine's totals, or subtracts it if sign is -1.
func (m *Machine) countSlot(s *slot, sign int) {
	if s.seq != 0 {
		m.results += sign
		m.responseBytes += sign * len(s.result.Response)
	}
}

// maxSmallResponse is the size of the largest response that a session can store regardless of the
// memory limit.
const maxSmallResponse = 256

// hasSpaceFor reports whether response can be stored under id. Sessions and idempotency keys have
// separate budgets of the same size, so that neither can crowd out the other.
func (m *Machine) hasSpaceFor(id *DedupID, response string) bool {
	counted := id.Sequence != 0 && len(response) > maxSmallResponse
	if counted && uint64(m.responseBytes+len(response)) > m.Limits().MaxKeyBytes {
		return false
	}

	if len(id.Key) == 0 {
		return true
	}
	lookup := m.lookupKey(id)
	return m.makeSpace(&lookup, len(response))
}
