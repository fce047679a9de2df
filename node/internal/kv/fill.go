package kv

// Fill is the share of each table's room that is taken, from 0 to 1. It includes expired records that
// have not been removed yet. A table that is full refuses new records.
type Fill struct {
	Sessions  float64
	Responses float64 // long responses that are kept under sequence numbers
	Keys      float64 // idempotency keys, by their number or their memory, whichever is nearer to its limit
}

// resultBytes is the memory of a session's slot, without the response.
const resultBytes = 64

// Bytes returns the approximate memory of the whole state: the data, and the tables that recognise
// retries.
func (m *Machine) Bytes() uint64 {
	return m.DataBytes() + m.idempotency.bytes + uint64(m.results*resultBytes+m.responseBytes)
}

// Fill returns how full the tables are.
func (m *Machine) Fill() Fill {
	l := m.Limits()
	share := func(used, limit uint64) float64 { return min(1, float64(used)/float64(max(1, limit))) }
	t := &m.idempotency
	return Fill{
		Sessions:  share(uint64(m.sessions.Len()), l.MaxSessions),
		Responses: share(uint64(m.responseBytes), l.MaxKeyBytes),
		Keys:      max(share(uint64(t.records.Len()), l.MaxKeys), share(t.bytes, l.MaxKeyBytes)),
	}
}
