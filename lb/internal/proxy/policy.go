package proxy

import (
	"time"

	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// A policy decides where a request is sent and whether it is retried. Each attempt calls pick or
// pickHeld, unless it repeats the last backend, and then begin and next.
type policy interface {
	// pick returns the backend for an immediate attempt, or nil if the request must be held.
	pick(view *routing.View) *routing.Backend

	// holdUntil returns the deadline for a hold that starts now, or false if the request cannot be held.
	holdUntil(now time.Time) (deadline time.Time, ok bool)

	// pickHeld is like pick for a request that is being held. skipBackoff is set if there is no reason to
	// expect the last failure to repeat.
	pickHeld(view *routing.View, now time.Time) (backend *routing.Backend, skipBackoff bool)

	// begin returns the order for an attempt on the backend that was picked. It may block.
	begin(backend *routing.Backend) (upstream.Order, waitResult)

	upstream.Watcher

	// next returns what to do after an attempt.
	next(result upstream.Result) retry.Verdict

	summary() summary

	// release is called, possibly more than once, when there will be no more attempts.
	release()
}

// A summary is the part of a policy's state that affects what the client is told.
type summary struct {
	inDoubt        bool       // the write may have been executed, and we have no result for it
	fromOldCluster bool       // its sequence number or key belongs to a cluster that has been replaced
	keyExpired     bool       // it is in doubt, and keyLifetime has passed
	shortened      shortening // of the last attempt
	readDeadline   time.Time  // zero for a write
}

// A shortening says why an attempt got less time than the plan's timeout.
type shortening uint8

const (
	notShortened shortening = iota
	forReplay               // to leave time for one
	byKeyLifetime
)

// crashDuration is how long a crashing process may take to close its port once it has started closing
// its connections. A request that arrives in between is lost too.
const crashDuration = 100 * time.Millisecond

// A history holds what both policies need to know about earlier attempts.
//
// A request is lost if its connection breaks after it was sent. That usually means that the backend
// has crashed, but the request itself may be the cause, so we limit how often it can be lost.
type history struct {
	sent           bool // at least one attempt was sent to a backend
	losses         []loss
	lostOnTwoNodes bool // see retry.Situation.MayCrashNodes
	lostAgain      bool // see retry.Situation.LostAgain
}

// A loss records where and when a request was lost.
type loss struct {
	backend *routing.Backend
	term    uint64    // distinguishes a leader from itself after a restart; zero for reads
	over    time.Time // when the crash is over, if there was one
}

// add records an attempt, which was sent to the leader of term if it is a write. It returns the
// situation after the attempt, without the fields that only a policy knows.
func (h *history) add(req *request, result *upstream.Result, term uint64) retry.Situation {
	isRoute := req.target == upstream.Route
	if result.Kind == retry.Broken && result.Sent && (req.isRead() || isRoute) {
		h.addLoss(req, result, term)
	}

	sentBefore := h.sent
	h.sent = h.sent || result.Sent
	return retry.Situation{
		Class:         req.class,
		Attempt:       result.Attempt,
		CanResend:     !req.isStreamed || !result.Sent,
		IsAppRequest:  req.target != upstream.NodeAPI,
		SentBefore:    sentBefore && !isRoute,
		MayCrashNodes: h.lostOnTwoNodes,
		LostAgain:     h.lostAgain,
	}
}

func (h *history) addLoss(req *request, result *upstream.Result, term uint64) {
	over := time.Now().Add(min(crashDuration, req.settings.HoldTimeout))
	latest := loss{result.Backend, term, over}
	for _, previous := range h.losses {
		// Count crashes rather than attempts, since a dying node can lose the same request on several
		// connections.
		sameNode := previous.backend == latest.backend && previous.term == latest.term
		switch {
		case !sameNode && req.target == upstream.Route:
			h.lostOnTwoNodes = true
		case req.isWatch: // its client would only send it again
		case sameNode && req.isRead() && !result.Start.Before(previous.over):
			h.lostAgain = true
		}
	}
	h.losses = append(h.losses, latest)
}

// forgetLosses makes the request start over as if it had never been lost.
func (h *history) forgetLosses() {
	h.losses = nil
	h.lostAgain = false
}

// isStranded reports whether an app request has waited long enough for a backend that appears to be
// dead. It is abandoned only if another backend can take over.
func isStranded(req *request, pending upstream.Pending) bool {
	overdue := pending.Age >= req.settings.StrandedTimeout
	return req.target != upstream.NodeAPI && overdue && pending.Backend.UnresponsiveFor(0)
}
