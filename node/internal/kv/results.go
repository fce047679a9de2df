package kv

// Slots is how many writes of a session may be in progress, as in NFS 4.1 (RFC 8881, 2.10.6.1). The
// sequence number n uses slot n % Slots. A higher number in a slot shows that the client no longer
// needs the lower one's result, so a slow write does not delay any other.
const Slots = 1024

// slot has the newest write of one slot of a session.
type slot struct {
	number    uint64 // sequence number; 0 if the slot was never used
	writtenAt uint64 // cluster time of the write
	result    Result
}

// slot returns the slot of a sequence number.
func (s *session) slot(number uint64) slot {
	if i := number % Slots; i < uint64(len(s.slots)) {
		return s.slots[i]
	}
	return slot{}
}

// setSlot replaces a slot of a session that may be changed: see touch.
func (m *Machine) setSlot(s *session, next slot) {
	i := int(next.number % Slots)
	if missing := i + 1 - len(s.slots); missing > 0 {
		s.slots = append(s.slots, make([]slot, missing)...)
	}
	m.countSlot(&s.slots[i], -1)
	m.countSlot(&next, 1)
	s.slots[i] = next
}

// countSlot adds a slot to the totals of all sessions, or subtracts it if sign is -1.
func (m *Machine) countSlot(s *slot, sign int) {
	if s.number != 0 {
		m.results += sign
		m.responseBytes += sign * len(s.result.Response)
	}
}

// shortResponse is the length up to which a session always has room for a response.
const shortResponse = 256

// hasRoomFor reports whether a response can be stored under a deduplication id. Sessions and
// idempotency keys have separate room of the same size, so that neither causes a refusal of the other.
func (m *Machine) hasRoomFor(id *DedupID, response string) bool {
	isCounted := id.Sequence != 0 && len(response) > shortResponse
	if isCounted && uint64(m.responseBytes+len(response)) > m.Limits().MaxKeyBytes {
		return false
	}
	if len(id.Key) == 0 {
		return true
	}
	p := m.placeOf(id)
	return m.makeRoom(&p, len(response))
}
