package upstream

import (
	"errors"
	"os"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/valyala/fasthttp"
)

// A Result describes how an attempt ended.
type Result struct {
	retry.Attempt

	Backend  *routing.Backend
	Start    time.Time
	Deadline time.Time // as it stood at the end
	Err      error     // set if there is no response

	// Responses is the backend's response count when the attempt last checked it.
	Responses uint64

	// FailedOnMux is set if a write was lost or timed out on a mux.
	FailedOnMux bool

	// Unavailable is set for a 503 from a node, or from another backend that states the outcome.
	Unavailable bool

	// Code is the backend's error code, for the few statuses whose meaning depends on it.
	Code string

	// Overload is set if the leader rejected a write although it is still the leader.
	Overload *protocol.Problem
}

func (t *Trip) result(a retry.Attempt, err error) Result {
	return Result{Attempt: a, Backend: t.order.Backend, Start: t.order.Start, Deadline: t.deadline, Err: err, Responses: t.responses}
}

// unreachable returns the result of an attempt that failed before sending anything.
func (t *Trip) unreachable(err error) Result {
	return t.result(retry.Attempt{Kind: retry.Unreachable}, err)
}

// failed returns the result of an attempt that err cut short. The caller must set Sent.
func (t *Trip) failed(err error) Result {
	a := retry.Attempt{Kind: retry.Broken}
	switch {
	case t.uploadFailed(), errors.Is(err, ErrClientGone):
		a.Kind = retry.ClientGone
	case errors.Is(err, t.abandoned):
		a.Kind = retry.TimedOut
		a.FailedOver = true
	case errors.Is(err, os.ErrDeadlineExceeded):
		a.Kind = retry.TimedOut
	case errors.Is(err, httpmsg.ErrHeadersTooLarge):
		a.Kind = retry.HeadersTooLarge
	}
	return t.result(a, err)
}

// responded returns the result of an attempt whose response is in t.response.
func (t *Trip) responded() Result {
	response := &t.response
	isNumbered := t.order.Sequence != 0
	r := t.result(retry.Attempt{
		Kind:    retry.Responded,
		Sent:    true,
		Status:  response.Status,
		Outcome: response.Outcome,
		Decided: isNumbered && response.Sequence == t.order.Sequence,
	}, nil)

	switch {
	case r.Status == fasthttp.StatusServiceUnavailable && (response.FromNode || r.Outcome != ""):
		problem := t.Problem()
		r.Unavailable = true
		r.Code = problem.Code
		r.Unready = problem.TryElsewhere() // a node may know of a failover before we do
		r.TableFull = r.Code == protocol.CodeKeyShareExceeded || r.Code == protocol.CodeDeduplicationFull
		if !t.req.IsRead && r.Outcome == protocol.NotApplied && !r.Unready {
			r.Overload = &problem
		}
	case r.Status == fasthttp.StatusGone && t.req.Target == NodeAPI:
		r.Code = t.Problem().Code
	case r.Status == fasthttp.StatusConflict && r.Outcome == protocol.OutcomeUnknown && isNumbered:
		r.Code = t.Problem().Code
		r.SessionExpired = r.Code == protocol.CodeSessionUnknown
		r.Decided = r.Decided && !r.SessionExpired
	case r.Status == protocol.StatusDeclined && t.req.Target == Route && isNumbered:
		// A transactional route's own response is decided too, but has no error code.
		r.Declined = !r.Decided || string(response.ErrorCode) == protocol.CodeNotOnce
	}
	return r
}

// Status returns the status of the last attempt's response.
func (t *Trip) Status() int { return t.response.Status }

// Problem returns the error that the backend responded with. For a HEAD request, only its code is
// known.
func (t *Trip) Problem() protocol.Problem {
	if len(t.body) == 0 {
		return protocol.Problem{Code: string(t.response.ErrorCode)}
	}
	return protocol.ParseProblem(t.body)
}
