package proxy

import (
	"errors"
	"time"

	"github.com/dengine/dengine/lb/internal/session"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// errNoSlot means that a write timed out waiting for a sequence number.
var errNoSlot = errors.New("too many writes with sequence numbers are in flight")

// A slot is a write's place in the balancer's session. It implements numberer.
type slot struct {
	proxy  *Proxy
	req    *request
	waiter *waiter

	seq           session.Sequence // zero until assigned
	hasRouteShare bool             // counted in Proxy.routeShares
}

// acquire may block waiting for a session or a free slot. If it times out waiting for a session, the
// write is sent without a number. If it times out waiting for a slot, the leader is overloaded and the
// write fails.
func (s *slot) acquire(holdDeadline time.Time) waitResult {
	for !s.seq.IsSet() {
		waited := s.acquireFromSession(holdDeadline)
		if s.seq.IsSet() || waited != waitReady {
			return waited
		}

		// No session was open, so wait for one.
		state, changed, deadline := s.proxy.Sessions.WaitState()
		if state == session.Open { // opened in the meantime
			continue
		}
		if state == session.Refused || state == session.Off { // send it unnumbered
			return waitReady
		}

		_, waited = awaitChan(s.waiter, changed, earlier(deadline, holdDeadline))
		if waited == waitExpired { // send it unnumbered, even if the drain timeout has expired
			return waitReady
		}
		if waited != waitReady {
			return waited
		}
	}
	return waitReady
}

// acquireFromSession assigns a sequence number to the write if a session is open. It waits for a slot
// until the hold deadline or for ConnectTimeout, whichever is longer.
func (s *slot) acquireFromSession(holdDeadline time.Time) waitResult {
	deadline := time.Now().Add(s.req.settings.ConnectTimeout)
	if deadline.Before(holdDeadline) {
		deadline = holdDeadline
	}

	waited := s.acquireRouteShare(deadline)
	if waited != waitReady {
		return waited
	}

	seq, queued := s.proxy.Sessions.Acquire()
	if queued != nil { // all slots are in use
		seq, waited = awaitChan(s.waiter, queued.Granted, deadline)
		if waited != waitReady && !seq.IsSet() {
			queued.Cancel()
			s.waiter.blame(errNoSlot)
		}
	}

	s.seq = seq
	return waited
}

// routeSlots is how many of a session's 1,024 slots are available to route requests. Route handlers
// can be slow, so these slots are shared fairly between clients and the rest are reserved for key
// writes.
const routeSlots = 960

// acquireRouteShare blocks a route request until its client is entitled to another slot. It has to
// poll because routeShares does not signal releases.
func (s *slot) acquireRouteShare(deadline time.Time) waitResult {
	if s.req.target != upstream.Route || s.hasRouteShare {
		return waitReady
	}

	for !s.proxy.routeShares.TryAcquire(s.req.out.ClientAddr, 1, routeSlots) {
		nextTry := earlier(deadline, time.Now().Add(maxBackoff))
		_, waited := awaitChan[struct{}](s.waiter, nil, nextTry)
		if waited == waitClientGone {
			return waited
		}
		if s.waiter.expired(deadline) {
			s.waiter.blame(errNoSlot)
			return waitExpired
		}
	}

	s.hasRouteShare = true
	return waitReady
}

func (s *slot) number() (session string, n uint64) {
	if !s.seq.IsSet() {
		return "", 0
	}
	return s.seq.SessionID(), s.seq.Number
}

func (s *slot) fromOldCluster() bool { return s.seq.FromOldCluster() }

func (s *slot) markExpired() { s.proxy.Sessions.MarkExpired(s.seq) }

// release does not cancel a write in doubt: the cluster can still execute it until the slot's next
// number is applied or the session ends.
func (s *slot) release() {
	if s.hasRouteShare {
		s.proxy.routeShares.Release(s.req.out.ClientAddr, 1)
		s.hasRouteShare = false
	}
	if s.req.needsAck {
		s.proxy.Sessions.MarkDelivered(s.seq)
	}

	s.seq.Release()
	s.seq = session.Sequence{}
}
