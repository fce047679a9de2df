package proxy

import (
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/traffic"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// A numberer holds a write's sequence number. Only tests use one other than slot.
type numberer interface {
	// acquire tries to get a number unless it already has one. It may block until holdDeadline, and
	// may return waitReady without a number.
	acquire(holdDeadline time.Time) waitResult
	// number returns the session ID and the number, which is zero if there is none.
	number() (session string, n uint64)
	// fromOldCluster reports whether the number belongs to a cluster that has been replaced.
	fromOldCluster() bool
	// markExpired records that the cluster no longer has the number's session.
	markExpired()
	// release gives up the number, which is never sent again.
	release()
}

// A writePolicy sends a write to the leader, and ensures that it is not executed twice.
//
// Once an attempt may have been executed, the write is in doubt until the state machine returns a result
// for its number. While it is in doubt:
//
//   - retry.Decide allows only Replay and Withdraw, and only if the write has a number.
//   - The number is kept. Before the end, it is released only on Hold, which Decide rules out, and by pick
//     and begin, which check for doubt.
//   - pick returns only a leader that deduplicates and belongs to the number's cluster.
//
// If a write gets no number, its own Idempotency-Key takes the number's place for a limited time (keyed.go).
type writePolicy struct {
	req     *request
	numbers numberer
	traffic *traffic.Traffic
	history history

	inDoubt  bool
	declined bool   // the route does not accept sequence numbers
	key      keyUse // of the first attempt that may have been executed, or else the most recent

	picked leaderChoice // for the next attempt
	tried  leaderChoice // for the current or most recent attempt

	holdDeadline time.Time
	extended     bool // holdDeadline has been restarted after losing a leader
	shortened    shortening
}

// A leaderChoice identifies the leader that pick found.
type leaderChoice struct {
	backend   *routing.Backend
	term      uint64
	epoch     uint64 // see routing.View.LeaderEpoch
	useNumber bool   // the write is eligible for a number, and the leader deduplicates
	keyScope  keyScope
}

func (p *writePolicy) start(req *request, numbers numberer, t *traffic.Traffic) {
	*p = writePolicy{req: req, numbers: numbers, traffic: t, holdDeadline: time.Now().Add(req.holdTimeout)}
}

func (p *writePolicy) pick(view *routing.View) *routing.Backend {
	// A write that was never executed can be sent to a new cluster, but not with its old number.
	if !p.inDoubt && p.numbers.fromOldCluster() {
		p.numbers.release()
	}

	leader := view.Writer()
	wantsNumber := p.req.canNumber && (!p.declined || p.inDoubt) // see retry.Withdraw
	p.picked = leaderChoice{
		backend:   leader,
		term:      view.Term,
		epoch:     view.LeaderEpoch,
		useNumber: wantsNumber && !p.numbers.fromOldCluster() && view.Deduplicates(leader),
	}
	if p.req.hasKey {
		p.picked.keyScope = leaderKeyScope(view)
	}

	knowsKey := !p.key.isSet() || p.picked.keyScope == p.key.scope
	couldExecuteTwice := p.inDoubt && (!p.picked.useNumber || !knowsKey)
	// A newly elected leader queues API writes until it is ready for them. Other writes have to be
	// held here until it reports that it is accepting writes.
	tooEarly := view.LeaderPending && !p.req.endpoint.IsWrite()
	if couldExecuteTwice || tooEarly {
		return nil
	}
	return leader
}

func (p *writePolicy) holdUntil(time.Time) (time.Time, bool) { return p.holdDeadline, true }

// pickHeld skips the backoff if there is a new leader, since it only protects the one we just tried.
func (p *writePolicy) pickHeld(view *routing.View, _ time.Time) (*routing.Backend, bool) {
	leader := p.pick(view)
	return leader, leader != p.tried.backend || p.picked.epoch != p.tried.epoch
}

// begin numbers the write if the leader deduplicates.
//
// The leader can change while it waits for a number. Order.Epoch catches this for a write that can be
// replayed. Any other is still sent to the old leader, which rejects it.
func (p *writePolicy) begin(backend *routing.Backend) (upstream.Order, waitResult) {
	switch {
	case p.inDoubt && p.key.expired(time.Now()):
		return upstream.Order{}, waitExpired
	case p.inDoubt: // it has a number or a key, or Decide would not have allowed this attempt
		p.traffic.Replays.Add(1)
	case !p.picked.useNumber:
		p.numbers.release()
	default:
		if waited := p.numbers.acquire(p.holdDeadline); waited != waitReady {
			return upstream.Order{}, waited
		}
	}

	now := time.Now()
	order := upstream.Order{Backend: backend, Start: now, ConnectTimeout: p.req.settings.ConnectTimeout}
	order.Session, order.Sequence = p.numbers.number()
	p.tried = p.picked
	if !p.inDoubt {
		p.key = keyUse{}
		if order.Sequence == 0 && p.req.hasKey && p.tried.useNumber {
			p.key = keyUse{scope: p.tried.keyScope, expires: now.Add(keyLifetime)}
		}
	}

	order.Cluster = p.key.scope.cluster
	order.CanReplay = order.Sequence != 0 || p.key.isSet()
	order.Epoch = p.tried.epoch
	order.Withdraw = p.declined && order.Sequence != 0
	order.Deadline, p.shortened = p.attemptDeadline(now, order.Sequence != 0)
	return order, waitReady
}

// attemptDeadline returns the deadline for an attempt that starts now.
func (p *writePolicy) attemptDeadline(now time.Time, isNumbered bool) (time.Time, shortening) {
	deadline := now.Add(p.req.timeout)
	if p.inDoubt && p.key.isSet() && p.key.expires.Before(deadline) {
		return p.key.expires, byKeyLifetime
	}

	// The network can lose a write without breaking the connection, so time out while there is still
	// time for a replay. Replays use the full timeout, and so do routes, whose handlers may need it. So does a
	// write that relies on its key, which could otherwise never take longer than keyLifetime.
	remaining := p.holdDeadline.Sub(now)
	mayShorten := isNumbered && !p.inDoubt && p.req.target != upstream.Route && remaining > p.req.settings.HoldTimeout/2
	if mayShorten && remaining/2 < p.req.timeout {
		return now.Add(remaining / 2), forReplay
	}
	return deadline, notShortened
}

// Abandon implements upstream.Watcher. It only concerns app requests, because a change of leader aborts
// writes that can be replayed by itself.
func (p *writePolicy) Abandon(pending upstream.Pending) error {
	sentAt := pending.Now.Add(-pending.Age)
	if p.req.target != upstream.NodeAPI && pending.View.IsFrozenAndReplaced(pending.Backend, sentAt) {
		return upstream.ErrStranded
	}

	leader := pending.View.Writer()
	if isStranded(p.req, pending) && leader != nil && leader != pending.Backend {
		return upstream.ErrStranded
	}
	return nil
}

func (p *writePolicy) next(result upstream.Result) retry.Verdict {
	if result.SessionExpired {
		p.numbers.markExpired()
	}

	_, number := p.numbers.number()
	s := p.history.add(p.req, &result, p.tried.term)
	s.CanReplay = number != 0 || p.key.isSet()
	s.InDoubtBefore = p.inDoubt
	s.DeclinedBefore = p.declined
	if p.req.endpoint == protocol.EndpointBatch && result.Outcome != "" {
		// A batch's response is not stored under its number, so a write that this attempt rejected may
		// still have been applied by an earlier one.
		s.Attempt.Decided = false
	}
	if p.key.isSet() {
		s.Attempt.Decided = isStoredUnderKey(s.Attempt)
	}

	p.inDoubt = s.InDoubt()
	p.declined = p.declined || result.Declined
	if p.inDoubt && !s.InDoubtBefore {
		p.traffic.UnansweredWrites.Add(1)
	}
	if result.Succeeded() { // fast path: avoid reading the clock
		return retry.Forward
	}

	now := time.Now()
	leaderLost := p.inDoubt && s.CanReplay && result.Uncertain() && result.Kind != retry.TimedOut
	if leaderLost && !p.extended {
		// Restart the hold timeout, since the wait for a new leader only starts now. Do this at
		// most once, or a backend that drops every response could keep the write alive forever. A
		// timed-out attempt does not qualify, because that time was already spent waiting for the
		// leader.
		p.holdDeadline = now.Add(p.req.holdTimeout)
		p.extended = true
	}
	if p.inDoubt && p.key.isSet() {
		p.holdDeadline = earlier(p.holdDeadline, p.key.expires)
	}
	s.HasTime = now.Before(p.holdDeadline)

	verdict := retry.Decide(s)
	if verdict == retry.Hold { // not executed, so free the slot for other writes while we wait
		p.numbers.release()
	}
	return verdict
}

func (p *writePolicy) summary() summary {
	s := summary{inDoubt: p.inDoubt, fromOldCluster: p.numbers.fromOldCluster(), shortened: p.shortened}
	if p.inDoubt && p.key.isSet() {
		s.fromOldCluster = p.picked.keyScope.cluster != p.key.scope.cluster
		s.keyExpired = p.key.expired(time.Now())
	}
	return s
}

func (p *writePolicy) release() { p.numbers.release() }
