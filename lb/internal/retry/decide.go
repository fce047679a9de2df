// Package retry makes the balancer's decisions: which requests are reads, what to do after a
// failed attempt, and when to move a read to another backend. All functions are pure.
package retry

import (
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// Class distinguishes reads from writes.
type Class uint8

const (
	Read  Class = iota // has no side effects, so it can be retried on any backend
	Write              // may have side effects, so it must not be executed twice
)

func (c Class) String() string {
	if c == Read {
		return "read"
	}
	return "write"
}

// attemptKind describes how an attempt ended.
type attemptKind uint8

const (
	Responded       attemptKind = iota // the response headers were received
	Unreachable                        // no connection was available, at least for this client
	Broken                             // the connection broke, or the response was not valid HTTP
	TimedOut                           // no response arrived in time
	HeadersTooLarge                    // the response headers exceeded the size limit
	ClientGone                         // the client disconnected or did not send the whole request body
)

// Attempt is the result of a single try at sending a request to a backend.
type Attempt struct {
	Kind    attemptKind
	Sent    bool // some of the request may have been sent
	Reused  bool // the connection had been used for earlier requests
	Status  int  // HTTP status, if there was a response
	Outcome protocol.Outcome

	// Unready is set if a dengine node returned a temporary 503 because it has no leader or is
	// starting up or shutting down, or if it rejected a read during a failover.
	Unready bool

	// TableFull is set if the leader had no space for the write's idempotency key. That usually lasts
	// for minutes, so it is not worth waiting for.
	TableFull bool

	// Decided is set if the response is the state machine's result for the write's sequence number or
	// key, whether it was executed by this attempt or an earlier one.
	Decided bool

	// SessionExpired is set if the cluster did not recognise the session. This attempt was not
	// executed, but earlier ones may have been.
	SessionExpired bool

	// Declined is set if a route rejected the write's sequence number because it cannot deduplicate.
	// Its handler did not run.
	Declined bool

	// FailedOver is set if the balancer aborted the attempt early because it did not expect the
	// backend to respond.
	FailedOver bool
}

// Succeeded reports whether the attempt received a non-error response. Such responses are always
// forwarded to the client.
func (a Attempt) Succeeded() bool { return a.Kind == Responded && a.Status < fasthttp.StatusBadRequest }

// Uncertain reports whether a write attempt failed in such a way that it may still have been
// executed.
func (a Attempt) Uncertain() bool {
	if a.Kind == Responded {
		return a.Outcome == protocol.OutcomeUnknown && a.Status >= fasthttp.StatusInternalServerError
	}
	return a.Sent
}

// temporarilyRejected reports whether the backend rejected the write for a transient reason,
// without executing it.
func (a Attempt) temporarilyRejected() bool {
	return a.Kind == Responded && a.Status == fasthttp.StatusServiceUnavailable && a.Outcome == protocol.NotApplied
}

// Situation is the state of a request after an attempt.
type Situation struct {
	Class          Class
	Attempt        Attempt
	CanResend      bool // the whole request is still available to resend
	HasAlternative bool // another backend is available now; always false for leader-only writes
	HasTime        bool // there is time for another attempt
	CanReplay      bool // the write has a sequence number, or an idempotency key that stands in for one
	InDoubtBefore  bool // an earlier attempt may have been executed
	IsAppRequest   bool // for another service or a route, rather than the node API

	// DeclinedBefore is set if the attempt was meant to withdraw a sequence number that a route had
	// declined.
	DeclinedBefore bool

	// MayCrashNodes is set once a route request has been lost on two nodes. Its handler may have
	// crashed them, so it must not be sent to a third.
	MayCrashNodes bool

	// LostAgain is set once a backend has lost a read for the second time, not counting retries during
	// the same crash. The read may be what crashes it, so it must not be held for another round.
	LostAgain bool

	// SentBefore is set if an earlier attempt reached a backend. It is never set for route
	// requests, whose retries are limited by MayCrashNodes instead.
	SentBefore bool
}

// InDoubt reports whether the write may have been executed by any attempt so far without our
// learning the outcome. Only a result for its sequence number settles the question, since a
// rejection applies to just one attempt.
func (s Situation) InDoubt() bool {
	return s.Class == Write && !s.Attempt.Decided && (s.InDoubtBefore || s.Attempt.Uncertain())
}

// replayOrFail returns Replay if the write can be replayed, and Fail otherwise.
func (s Situation) replayOrFail() Verdict {
	if s.CanReplay && s.CanResend && s.HasTime {
		return Replay
	}
	return Fail
}

// A Verdict is the action to take after an attempt.
type Verdict uint8

const (
	Forward    Verdict = iota // forward the response to the client
	RetrySame                 // retry immediately on the same backend, using a new connection
	RetryOther                // retry immediately on another backend
	Hold                      // wait for a backend that can serve the request
	Replay                    // wait for a backend that deduplicates
	Resend                    // retry immediately without a sequence number
	Withdraw                  // ask the leader to rule out the sequence number; see protocol.HeaderWithdraw
	Fail                      // respond with an error from the balancer
)

// Decide returns the action to take after an attempt.
//
// Reads are always safe to retry. A write can be retried only if no attempt was executed, which we
// know if nothing was sent or the backend says so. Failing that, it can only be replayed with the
// same sequence number or idempotency key on a backend that deduplicates.
func Decide(s Situation) Verdict {
	a := s.Attempt
	switch {
	case a.Declined:
		return decideDecline(s)
	case a.Kind == Responded:
		return decideResponse(s)
	case a.Kind == ClientGone, s.MayCrashNodes:
		return Fail
	case s.InDoubt():
		return s.replayOrFail()

	// In the remaining cases, the request is either a read or a write that was never sent.
	case a.Sent && !s.CanResend, a.Sent && s.IsAppRequest && s.SentBefore:
		return Fail // the body has been consumed, or an app request has used its only retry
	case !s.HasTime, a.Kind == HeadersTooLarge, a.Kind == TimedOut && a.Sent && !a.FailedOver:
		return Fail // another backend would repeat the work with the same result
	case a.Reused && a.Kind == Broken:
		return RetrySame // the backend probably closed the connection while it was idle
	case s.HasAlternative:
		return RetryOther
	case s.LostAgain:
		return Fail
	}
	return Hold // several backends can fail in a row, so wait for one to recover
}

// decideDecline decides what to do with a write whose route takes no sequence numbers.
//
// The handler did not run, so the write can normally be resent without a number. If it is in doubt,
// however, a version of the application in which the route is transactional may have executed it.
// Withdrawing the number resolves the doubt unless that has really happened.
func decideDecline(s Situation) Verdict {
	switch {
	case !s.InDoubt():
		return Resend
	case !s.DeclinedBefore:
		return Withdraw
	}
	return Fail
}

// decideResponse decides whether to forward a response or retry in the hope of a better one.
func decideResponse(s Situation) Verdict {
	a := s.Attempt
	replayCanHelp := a.Uncertain() && s.replayOrFail() == Replay

	switch {
	case a.SessionExpired && (s.InDoubtBefore || !s.CanResend || !s.HasTime):
		return Fail // a new session could not deduplicate against earlier attempts
	case a.SessionExpired:
		return Hold // the write was never executed, so it can move to the next session
	case a.Decided: // a retry would return the same response
		return Forward
	case s.InDoubt() && !a.temporarilyRejected() && !replayCanHelp:
		return Forward // the outcome is reported as unknown
	case s.InDoubt(): // don't forward a rejection, since an earlier attempt may have been executed
		return s.replayOrFail()
	case !s.CanResend || !s.HasTime, a.TableFull:
		return Forward
	case a.Status == fasthttp.StatusGone && !s.IsAppRequest && s.HasAlternative:
		return RetryOther // a node that has just loaded a snapshot remembers fewer changes than the others
	case a.Status != fasthttp.StatusServiceUnavailable && !a.Unready:
		return Forward
	case s.Class == Write && !a.temporarilyRejected(), s.IsAppRequest && a.Outcome != protocol.NotApplied:
		return Forward // a service may have its own reasons for a 503
	case s.HasAlternative:
		return RetryOther
	case s.Class == Write, a.Unready && !s.LostAgain:
		return Hold
	}
	return Forward
}
