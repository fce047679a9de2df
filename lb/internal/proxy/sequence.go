package proxy

import (
	"errors"
	"time"

	"github.com/dengine/dengine/lb/internal/session"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// errNoSlot means that a write timed out waiting for a sequence number.
var errNoSlot = errors.New("too many writes with sequence numbers are in flight")

// dedupState holds a write's sequence number and identifies the leader that pickBackend chose for
// it. A write in doubt keeps its number and is only sent to backends that deduplicate.
type dedupState struct {
	seq           session.Sequence // zero until assigned
	enabled       bool             // the write is eligible and the chosen backend deduplicates
	inDoubt       bool             // may have been executed, and we have no response for seq yet
	declined      bool             // the route does not accept sequence numbers
	hasRouteShare bool             // counted in Proxy.routeShares
	term          uint64           // the chosen leader's term
	epoch         uint64           // View.LeaderEpoch at the time the leader was chosen
}

func (x *exchange) hasSeq() bool { return x.dedup.seq.IsSet() }

// canUseSeq reports whether the next attempt at the write can have a sequence number.
func (x *exchange) canUseSeq() bool { return x.req.canNumber && (!x.dedup.declined || x.dedup.inDoubt) }

// ensureSeq assigns a sequence number to a write before it is first sent to a backend that
// deduplicates. It may block waiting for a session or a free slot. If it times out waiting for a
// session, the write is sent without a number. If it times out waiting for a slot, the leader is
// overloaded and the write fails.
//
// The leader can change while ensureSeq is blocked. For a numbered write, BindToLeader or
// MayBeLeader catches this. An unnumbered write is still sent to the old leader, which rejects it.
func (x *exchange) ensureSeq() waitResult {
	if !x.dedup.enabled {
		// The write cannot be in doubt, or pickBackend would not have chosen this backend.
		x.releaseSeq()
		return waitReady
	}

	for !x.hasSeq() {
		waited := x.acquireSeq()
		if x.hasSeq() || waited != waitReady {
			return waited
		}

		// No session was open, so wait for one.
		state, changed, deadline := x.proxy.Sessions.WaitState()
		if state == session.Open { // opened in the meantime
			continue
		}
		if state == session.Refused || state == session.Off { // send it unnumbered
			return waitReady
		}

		_, waited = awaitChan(x, changed, earlier(deadline, x.holding.holdDeadline))
		if waited == waitExpired { // send it unnumbered, even if the drain timeout has expired
			return waitReady
		}
		if waited != waitReady {
			return waited
		}
	}
	return waitReady
}

// acquireSeq assigns a sequence number to the write if a session is open. It waits for a slot until
// the hold deadline or for ConnectTimeout, whichever is longer.
func (x *exchange) acquireSeq() waitResult {
	deadline := time.Now().Add(x.req.settings.ConnectTimeout)
	if deadline.Before(x.holding.holdDeadline) {
		deadline = x.holding.holdDeadline
	}

	waited := x.acquireRouteShare(deadline)
	if waited != waitReady {
		return waited
	}

	seq, waiter := x.proxy.Sessions.Acquire()
	if waiter != nil { // all slots are in use
		seq, waited = awaitChan(x, waiter.Granted, deadline)
		if waited != waitReady && !seq.IsSet() {
			waiter.Cancel()
			x.attempt.err = errNoSlot
		}
	}

	x.dedup.seq = seq
	return waited
}

// routeSlots is how many of a session's 1,024 slots are available to route requests. Route handlers
// can be slow, so these slots are shared fairly between clients and the rest are reserved for key
// writes.
const routeSlots = 960

// acquireRouteShare blocks a route request until its client is entitled to another slot. It has to
// poll because routeShares does not signal releases.
func (x *exchange) acquireRouteShare(deadline time.Time) waitResult {
	if x.req.target != upstream.Route || x.dedup.hasRouteShare {
		return waitReady
	}

	for !x.proxy.routeShares.TryAcquire(x.req.out.ClientAddr, 1, routeSlots) {
		nextTry := earlier(deadline, time.Now().Add(maxBackoff))
		_, waited := awaitChan[struct{}](x, nil, nextTry)
		if waited == waitClientGone {
			return waited
		}
		if x.expired(deadline) {
			x.attempt.err = errNoSlot
			return waitExpired
		}
	}

	x.dedup.hasRouteShare = true
	return waitReady
}

// releaseSeq releases the write's sequence number, which must not be sent again. This does not
// cancel a write in doubt: the cluster can still execute it until the slot's next number is applied
// or the session ends.
func (x *exchange) releaseSeq() {
	if x.dedup.hasRouteShare {
		x.proxy.routeShares.Release(x.req.out.ClientAddr, 1)
		x.dedup.hasRouteShare = false
	}
	if x.req.needsAck {
		x.proxy.Sessions.MarkDelivered(x.dedup.seq)
	}

	x.dedup.seq.Release()
	x.dedup.seq = session.Sequence{}
}
