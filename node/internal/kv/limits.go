package kv

// Limits caps the deduplication tables. Each leader installs its own limits with OpTermStart, the
// first command of its term. They are part of the replicated state, so nodes produce the same
// results even if they are configured differently.
type Limits struct {
	MaxSessions    uint64
	SessionTimeout uint64 // idle timeout, in nanoseconds of cluster time
	MaxKeys        uint64 // maximum number of idempotency keys
	MaxKeyBytes    uint64 // limit on Usage.KeyBytes and, separately, on session responses
	KeyWindow      uint64 // how long an idempotency key is kept, in nanoseconds of cluster time
}

// DefaultLimits returns the limits in effect before the first OpTermStart. They also serve as the
// defaults for a node's settings.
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

// fields returns pointers to the limits, in encoding order.
func (l *Limits) fields() [5]*uint64 {
	return [5]*uint64{&l.MaxSessions, &l.SessionTimeout, &l.MaxKeys, &l.MaxKeyBytes, &l.KeyWindow}
}

func (l *Limits) appendTo(b []byte) []byte {
	for _, field := range l.fields() {
		b = appendUvarints(b, *field)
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

// startTerm installs a new leader's limits. Before raising the session timeout, it removes the
// sessions that have expired under the old one, because their clients may already have been told
// that they are gone.
func (m *Machine) startTerm(l Limits) {
	if l.SessionTimeout > m.Limits().SessionTimeout {
		m.expireSessions(m.sessions.Len() * (Slots + 1))
	}
	m.limits = l
}

// FillRatios reports how full each table is, from 0 to 1, including expired records that have not
// been removed yet. A full table rejects new records.
type FillRatios struct {
	Sessions  float64
	Responses float64 // large responses stored in sessions
	Keys      float64 // idempotency keys, by count or by size, whichever is closer to its limit
}

// resultBytes is the memory used by a session slot, excluding its response.
const resultBytes = 64

// Bytes estimates the memory used by the whole state, including the deduplication tables.
func (m *Machine) Bytes() uint64 {
	return m.DataBytes() + m.idempotency.bytes + uint64(m.results*resultBytes+m.responseBytes)
}

// FillRatios reports how full the deduplication tables are.
func (m *Machine) FillRatios() FillRatios {
	l := m.Limits()
	ratio := func(used, limit uint64) float64 { return min(1, float64(used)/float64(max(1, limit))) }
	t := &m.idempotency
	return FillRatios{
		Sessions:  ratio(uint64(m.sessions.Len()), l.MaxSessions),
		Responses: ratio(uint64(m.responseBytes), l.MaxKeyBytes),
		Keys:      max(ratio(uint64(t.records.Len()), l.MaxKeys), ratio(t.bytes, l.MaxKeyBytes)),
	}
}
