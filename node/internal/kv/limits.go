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
