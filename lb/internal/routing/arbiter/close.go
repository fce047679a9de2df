package arbiter

import (
	"cmp"
	"slices"
	"time"
)

// A Use is what a long-lived connection is for.
type Use uint8

// The uses of a connection.
const (
	Reading   Use = iota // it was opened for any reader
	Listening            // it is an event stream or a tunnel that a read has opened
	Writing              // it was opened for the primary, and may carry further writes
	Finishing            // it carries the response to a write, which a leader that has stepped down may still complete
	Paused               // it carries a response to a read that has paused, which may be a stream or a slow download
)

// A CloseReason says why a connection must be closed. The values appear in logs and metrics.
type CloseReason string

// Reasons that MustClose returns.
const (
	NotPrimary  CloseReason = "not_primary" // the backend is no longer the primary
	Unreachable CloseReason = "unreachable" // the backend is frozen, or cut off from the leader
)

// Trouble is what an arbiter has found to be wrong with a backend. The zero value means nothing.
type Trouble struct {
	// NotPrimary is set if it is certainly not the primary, and does not forward writes either.
	NotPrimary bool

	// CutOffAt is when it counts as unable to forward writes, although it may serve reads.
	CutOffAt time.Time

	// LostAt is when it counts as frozen or out of touch. Writes get WriteGrace on top of that.
	LostAt     time.Time
	WriteGrace time.Duration

	// MayResume is set while it may have merely paused. Streams cannot be retried, so LostAt doesn't apply to them.
	MayResume bool

	// StaleAt is when it counts as out of touch although it answers. A pause in one of its responses may then
	// hide a change, whereas a backend that is frozen or stopping may yet complete the response.
	StaleAt time.Time
}

// SetTrouble records be's trouble, and has the decision made again when that starts to count. It must follow
// Route. be may be a backend that has been removed.
func (d *Decision) SetTrouble(be Backend, t Trouble) {
	d.closures.troubles[be] = t
	for _, at := range []time.Time{t.CutOffAt, t.LostAt, t.LostAt.Add(t.WriteGrace), t.StaleAt} {
		d.Reached(at, d.closures.now)
	}
}

// SetTroubleOfRemoved is like SetTrouble for all other removed backends, which are no longer checked. t must
// count already.
func (d *Decision) SetTroubleOfRemoved(t Trouble) { d.closures.removed = t }

// Closures returns what d means for open connections.
func (d *Decision) Closures() Closures {
	c := d.closures
	if leader := d.Leader(); leader != nil {
		c.writer = cmp.Or(d.StandIn, leader)
	}
	return c
}

// Closures says which connections must be closed. It is immutable.
type Closures struct {
	troubles map[Backend]Trouble
	removed  Trouble
	writer   Backend // nil unless there is a leader
	now      time.Time
}

// MustClose returns the reason for closing a long-lived connection to be, or "" if it may stay open. This is
// the only rule for that, whatever the kind of backend or connection.
func (c Closures) MustClose(be Backend, use Use) CloseReason {
	t, ok := c.troubles[be]
	if !ok {
		t = c.removed

		// It may still lead, unless another server does. It may also be back under a different name.
		if c.writer == nil || c.writer.DialAddr() == be.DialAddr() {
			t.NotPrimary, t.CutOffAt = false, time.Time{}
		}
	}

	if t.MayResume && (use == Listening || use == Finishing) {
		t.LostAt = time.Time{}
	}

	isDue := func(at time.Time, grace time.Duration) bool { return !at.IsZero() && !c.now.Before(at.Add(grace)) }
	switch {
	case use == Writing && t.NotPrimary:
		return NotPrimary
	case (use == Reading || use == Listening) && isDue(t.LostAt, 0):
		return Unreachable
	case use == Paused && isDue(t.StaleAt, 0):
		return Unreachable
	case (use == Writing || use == Finishing) && (isDue(t.LostAt, t.WriteGrace) || isDue(t.CutOffAt, 0)):
		return Unreachable
	}
	return ""
}

// Equal reports whether c and other close the same connections.
func (c Closures) Equal(other Closures) bool {
	sameRemoved := c.removed.NotPrimary == other.removed.NotPrimary && c.removed.CutOffAt.IsZero() == other.removed.CutOffAt.IsZero()
	if !sameRemoved || c.writer != other.writer || len(c.troubles) != len(other.troubles) {
		return false
	}

	for be := range c.troubles {
		differs := func(use Use) bool { return c.MustClose(be, use) != other.MustClose(be, use) }
		if _, ok := other.troubles[be]; !ok || slices.ContainsFunc([]Use{Reading, Listening, Writing, Finishing, Paused}, differs) {
			return false
		}
	}
	return true
}
