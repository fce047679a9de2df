package kv

// Limits bound what the state stores to recognise retries. Each leader sets its own limits with the
// first command of its term (OpTermStart). The limits are part of the state, so nodes with different
// settings come to the same results.
type Limits struct {
	MaxSessions    uint64
	SessionTimeout uint64 // ns of the cluster clock after the last use of a session
	MaxKeys        uint64 // number of idempotency keys
	MaxKeyBytes    uint64 // memory limit for idempotency keys, as Usage.KeyBytes counts it
	KeyWindow      uint64 // ns of the cluster clock for which an idempotency key is kept
}

// DefaultLimits returns the limits before the first OpTermStart. They are also the defaults of a
// node's settings.
func DefaultLimits() Limits {
	const second = 1e9
	return Limits{
		MaxSessions:    256,
		SessionTimeout: 60 * second,
		MaxKeys:        1e6,
		MaxKeyBytes:    256 << 20,
		KeyWindow:      600 * second,
	}
}

// fields returns the limits in the order of their encoding.
func (l *Limits) fields() [5]*uint64 {
	return [5]*uint64{&l.MaxSessions, &l.SessionTimeout, &l.MaxKeys, &l.MaxKeyBytes, &l.KeyWindow}
}

func (l *Limits) appendTo(b []byte) []byte {
	for _, field := range l.fields() {
		b = appendNumbers(b, *field)
	}
	return b
}

// Limits returns the current limits.
func (m *Machine) Limits() Limits {
	l := m.limits
	if l == (Limits{}) {
		l = DefaultLimits()
	}
	if m.quota.Memory > 0 {
		l.MaxKeyBytes = min(l.MaxKeyBytes, m.quota.Memory/idempotencyDivisor)
	}
	return l
}

// startTerm replaces the limits with those of a new leader. If the new session timeout is longer,
// startTerm first removes the sessions that have expired by the old one: clients may already have
// been told that these sessions are gone.
func (m *Machine) startTerm(l Limits) {
	if l.SessionTimeout > m.Limits().SessionTimeout {
		m.expireSessions(m.sessions.Len() * (Slots + 1))
	}
	m.limits = l
}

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
