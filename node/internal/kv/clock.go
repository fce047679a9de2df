package kv

// clock is the replicated cluster clock. It counts the nanoseconds for which the cluster has had a
// leader. It is advanced only by log entries, each of which records how much monotonic time has
// passed in its leader's term.
type clock struct {
	now  uint64
	term uint64 // term of the last entry that advanced the clock
	base uint64 // value of now at the start of that term
}

// maxElapsed is the most that a single term can add to the clock (10 years). Anything larger is a
// bug in the leader, and is ignored so that it cannot expire every session and idempotency key.
const maxElapsed = 10 * 365 * 24 * 3600 * 1e9

// tick advances the clock for an entry that was logged in the given term. Entries created in a
// different term are ignored, and the clock never goes backwards.
func (c *clock) tick(term uint64, e *Entry) {
	if e.Term != term || e.Elapsed > maxElapsed {
		return
	}

	if term != c.term {
		c.base = c.now
		c.term = term
	}

	now := c.base + e.Elapsed
	if now >= c.base { // guard against overflow
		c.now = max(c.now, now)
	}
}
