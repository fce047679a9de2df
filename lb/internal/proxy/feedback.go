package proxy

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/valyala/fasthttp"
)

// reportAttempt tells the registry what an attempt has shown about the backend. A backend that
// refuses connections receives no requests until its next report. If only a connection broke, the
// backend is checked again: a request that makes a backend close its connection must not take the
// backend from all other clients. Reads avoid a backend that hangs, or to which a dial times out.
//
// reportAttempt also completes result: see reportResponse.
func (x *exchange) reportAttempt(result *policy.Attempt) {
	registry := x.proxy.Registry
	backend := x.attempt.backend
	err := x.attempt.err
	if x.isAppRequest {
		backend.Outlier.NoteResult(result.End != policy.Responded || result.Status >= fasthttp.StatusBadRequest)
	}
	switch result.End {
	case policy.Unreachable:
		x.record.Held += time.Since(x.attempt.began) // the attempt only waited for a connection
		switch {
		case isAnyOf(err, pool.ErrBusy, errTooManyLong, pool.ErrClosed, pool.ErrNewLeader):
			// The balancer itself has ended the attempt, which says nothing about the backend.
		case isBackendDown(err):
			registry.Suspect(backend, err)
			registry.CheckPort(backend)
		default:
			registry.CheckNow(backend)
			registry.CheckPort(backend)
			// A firewall may drop the connections of requests, and let the checks pass.
			if isAnyOf(err, os.ErrDeadlineExceeded, context.DeadlineExceeded) {
				backend.Outlier.MarkHung(x.attempt.responses)
			}
		}
	case policy.Broken, policy.TimedOut:
		if isAnyOf(err, errCannotServe, errStranded, errDraining) { // the registry knows the cause
			return
		}
		x.attempt.wasLost = result.Sent
		registry.CheckNow(backend)
		if errors.Is(err, errBackendHangs) {
			backend.Outlier.MarkHung(x.attempt.responses)
		}
	case policy.Responded:
		x.reportResponse(result)
	}
}

// reportResponse is reportAttempt for an attempt with a response. It also sets the fields of the
// result that depend on the error code in the body.
func (x *exchange) reportResponse(result *policy.Attempt) {
	registry := x.proxy.Registry
	backend := x.attempt.backend
	speaksProtocol := x.buffers.response.IsFromNode || result.Outcome != ""
	if result.Status != fasthttp.StatusServiceUnavailable || !speaksProtocol {
		backend.Outlier.NoteResponse()
		if result.Status == fasthttp.StatusConflict && result.Outcome == protocol.OutcomeUnknown && x.hasNumber() {
			x.handleExpiry(result)
		}
		return
	}
	problem := protocol.ParseProblem(x.attempt.body)
	result.Unready = problem.TryElsewhere()
	lacksLeader := problem.Code == protocol.CodeNoLeader || problem.Code == protocol.CodeLeaderUnreachable
	if x.isRead && lacksLeader {
		registry.NoteRejectedRead(backend)
		return
	}
	backend.Outlier.NoteResponse()
	switch {
	case x.isRead || result.Outcome != protocol.NotApplied:
		// Only the rejection of a write says something about the leader.
	case result.Unready:
		registry.Suspect(backend, errNotLeading)
		registry.CheckAll() // another node may lead already
	default: // the backend leads, but is overloaded
		x.attempt.overload = &problem
	}
}

// isAnyOf reports whether err is, or wraps, one of the targets.
func isAnyOf(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// isBackendDown reports whether an error shows that a backend serves no requests. Other errors may
// mean that it is slow.
func isBackendDown(err error) bool {
	return isAnyOf(err, syscall.ECONNREFUSED, syscall.ECONNRESET,
		syscall.EHOSTUNREACH, syscall.ENETUNREACH, net.ErrClosed)
}

// errNotLeading is why a backend that was the leader receives no requests until its next report.
var errNotLeading = errors.New("it rejected a write because it is not currently the leader")

// handleExpiry handles a conflict that may mean that the cluster does not know the session. If so,
// this attempt was not executed.
func (x *exchange) handleExpiry(result *policy.Attempt) {
	if protocol.ParseProblem(x.attempt.body).Code != protocol.CodeSessionUnknown {
		return
	}
	result.SessionExpired = true
	result.IsDecided = false
	x.proxy.Sessions.NoteExpired(x.numbering.sequence)
	if !x.numbering.isInDoubt {
		x.releaseNumber() // the write gets a number of the next session
	}
}
