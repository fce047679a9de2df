// Package policy makes the balancer's decisions: which requests are reads, what to do after a
// failed attempt, and when to move a read to another backend. All functions are pure.
package policy

import (
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// Class says whether a request may change something.
type Class uint8

const (
	Read  Class = iota // changes nothing: any backend may execute it, and more than once
	Write              // may change something: must not be executed twice
)

func (c Class) String() string {
	if c == Read {
		return "read"
	}
	return "write"
}

// ending says how an attempt ended.
type ending uint8

const (
	Responded   ending = iota // the head of a response arrived
	Unreachable               // there was no connection, or none for this client
	Broken                    // the connection broke, or the response was not valid HTTP
	TimedOut                  // no response arrived in time
	TooLong                   // the head of the response was too long
	ClientLeft                // the client has left, or did not send all of the request body
)

// Attempt is the result of sending a request to a backend once.
type Attempt struct {
	End     ending
	Sent    bool // a part of the request may have been sent
	Reused  bool // the connection had served other requests before
	Status  int  // of the response, if there is one
	Outcome protocol.Outcome
	// Unready means that a dengine node rejected the request with 503 for the moment: it knows no
	// leader, is starting or is shutting down.
	Unready bool
	// IsDecided means that the response is what the state machine decided for the write's sequence
	// number, in this attempt or an earlier one.
	IsDecided bool
	// SessionExpired means that the cluster does not know the session. This attempt was not
	// executed, but earlier ones may have been.
	SessionExpired bool
	// FailedOver means that the balancer ended the attempt of a read early, because the backend
	// would not have responded.
	FailedOver bool
}

// Succeeded reports whether the response is not an error. The client then gets it in every Situation.
func (a Attempt) Succeeded() bool { return a.End == Responded && a.Status < fasthttp.StatusBadRequest }

// Uncertain reports whether this attempt of a write may have been executed, although the client
// would get an error.
func (a Attempt) Uncertain() bool {
	if a.End == Responded {
		return a.Outcome == protocol.OutcomeUnknown && a.Status >= fasthttp.StatusInternalServerError
	}
	return a.Sent
}

// isRefusal reports whether the backend rejected the write for a reason that may pass, and did not
// execute it.
func (a Attempt) isRefusal() bool {
	return a.End == Responded && a.Status == fasthttp.StatusServiceUnavailable && a.Outcome == protocol.NotApplied
}

// Situation is the state of a request after an attempt.
type Situation struct {
	Class          Class
	Attempt        Attempt
	Repeatable     bool // the balancer still has the whole request
	HasAlternative bool // another backend is available now; never for a write that only the leader may receive
	HasTime        bool // there is time for another attempt
	HasWaited      bool // the request has waited for a backend before
	HasNumber      bool // the write has a sequence number
	InDoubtBefore  bool // an earlier attempt may have been executed
	IsAppRequest   bool // the request is for another service or a route, and not for the nodes' API
	// MayCrashNodes means that two nodes have lost a request to a route of their program. Its handler
	// may have crashed them, and must not crash a third one.
	MayCrashNodes bool
	// HasUsedRetry means that a backend has received the request in an earlier attempt. It is never
	// set for a request to a route, whose retries MayCrashNodes limits instead.
	HasUsedRetry bool
}

// InDoubt reports whether an attempt of the write may have been executed, and its outcome is
// unknown. Only a response under the sequence number ends the doubt, because a refusal only
// concerns one attempt.
func (s Situation) InDoubt() bool {
	return s.Class == Write && !s.Attempt.IsDecided && (s.InDoubtBefore || s.Attempt.Uncertain())
}

// replayOrFail returns Replay if that is possible.
func (s Situation) replayOrFail() Verdict {
	if s.HasNumber && s.Repeatable && s.HasTime {
		return Replay
	}
	return Fail
}

// Verdict says what follows an attempt.
type Verdict uint8

const (
	Forward    Verdict = iota // the client gets the response
	RetrySame                 // send the request to the same backend immediately, over a new connection if one has failed
	RetryOther                // send the request to another backend immediately
	Hold                      // wait for a backend that can serve the request
	Replay                    // wait for a backend that executes each sequence number once
	Fail                      // the client gets an error from the balancer
)

// Decide returns what follows an attempt. Sending a read again is always safe. A write may be
// sent again only if no attempt was executed: no byte was sent, or the backend says so. Otherwise
// it may only be sent again under its sequence number, to a backend that executes each number once.
func Decide(s Situation) Verdict {
	a := s.Attempt
	switch {
	case a.End == Responded:
		return decideResponse(s)
	case a.End == ClientLeft, s.MayCrashNodes:
		return Fail
	case s.InDoubt():
		return s.replayOrFail()
	// From here on, the request is a read, or a write that was not sent.
	case a.Sent && !s.Repeatable, a.Sent && s.IsAppRequest && s.HasUsedRetry:
		return Fail // the body is gone, or a request of unknown cost has had its one retry
	case !s.HasTime, a.End == TooLong, a.End == TimedOut && a.Sent && !a.FailedOver:
		return Fail // another backend would do the same work with the same result
	case a.Reused && a.End == Broken:
		return RetrySame // the backend has probably closed the connection while it was idle
	case s.HasAlternative:
		return RetryOther
	case !a.Sent, a.End == TimedOut:
		return Hold // the request has not reached a backend or has left it, and there is no other one now
	case a.End == Broken && !s.HasWaited:
		return Hold // several backends may fail in turn, but a read that breaks all of them must end
	}
	return Fail
}

// decideResponse decides whether a response is forwarded, or whether another attempt may bring a
// better one.
func decideResponse(s Situation) Verdict {
	a := s.Attempt
	replayCanHelp := a.Uncertain() && s.replayOrFail() == Replay
	switch {
	case a.SessionExpired && (s.InDoubtBefore || !s.Repeatable || !s.HasTime):
		return Fail // the next session does not know the earlier attempts
	case a.SessionExpired:
		return Hold // the write was never executed, so it can move to the next session
	case a.IsDecided: // another attempt would bring the same response
		return Forward
	case s.InDoubt() && !a.isRefusal() && !replayCanHelp:
		return Forward // with an unknown outcome
	case s.InDoubt(): // the client must not get a refusal, because an earlier attempt may have been executed
		return s.replayOrFail()
	case a.Status != fasthttp.StatusServiceUnavailable || !s.Repeatable || !s.HasTime:
		return Forward
	case s.Class == Write && !a.isRefusal(), s.IsAppRequest && a.Outcome != protocol.NotApplied:
		return Forward // a service may have its own reasons for a 503
	case s.HasAlternative:
		return RetryOther
	case s.Class == Write || a.Unready:
		return Hold
	}
	return Forward
}
