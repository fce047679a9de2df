package kv

// clock is the cluster clock. It counts the nanoseconds during which the cluster had a leader, and
// is part of the state. Only entries move it, by the time that the leader measured on its monotonic
// clock since its term began.
type clock struct {
	now  uint64
	term uint64 // the term of the last entry that moved the clock
	base uint64 // the value of now when that term began
}

// maxElapsed is the longest time that one term may add: 10 years. A greater value is an error of the
// leader, and must not make every session and idempotency key expire.
const maxElapsed = 10 * 365 * 24 * 3600 * 1e9

// tick moves the clock for an entry that was logged in a term. An entry that a leader made in another
// term does not move the clock, and the clock never goes back.
func (c *clock) tick(term uint64, e *Entry) {
	if e.Term != term || e.Elapsed > maxElapsed {
		return
	}
	if term != c.term {
		c.base = c.now
		c.term = term
	}
	now := c.base + e.Elapsed
	if now >= c.base { // else the sum has overflowed
		c.now = max(c.now, now)
	}
}
