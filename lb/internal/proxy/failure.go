package proxy

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/network/dial"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/upstream"
	"github.com/valyala/fasthttp"
)

// A failure holds everything that explains why a request has no response to forward. Its methods are
// pure.
type failure struct {
	req *request

	// waited is why the request stopped waiting. If it is waitReady, the request failed because of its
	// last attempt, which is then in last.
	waited waitResult
	last   upstream.Result

	summary
	obstacle      obstacle
	view          *routing.View
	drainTimedOut bool
	now           time.Time
}

// clientGone reports whether the client disconnected before the response.
func (f *failure) clientGone() bool {
	return f.waited == waitClientGone || errors.Is(f.last.Err, upstream.ErrClientGone)
}

// badUpload reports whether reading the request body from the client failed.
func (f *failure) badUpload() bool { return f.last.Kind == retry.ClientGone && !f.clientGone() }

// problem returns the error for the client, and the outcome in case the request is a write.
//
// If the last attempt broke or timed out after it was sent, the error code says so (backend_broken, for
// example), even for a write in doubt. The outcome is therefore the only reliable sign of doubt.
func (f *failure) problem() (*protocol.Problem, protocol.Outcome) {
	last := f.last
	switch {
	case f.waited != waitReady:
		return f.waitProblem(f.waited)
	case f.clientGone() && (f.req.isRead() || !last.Sent):
		return f.waitProblem(waitClientGone)
	case f.clientGone():
		return f.doubtProblem("the client closed or half-closed the connection before the backend responded; " +
			"keep the connection open until the response arrives")
	case f.badUpload():
		return httpserver.ReadProblem(last.Err, &f.req.settings.Limits), protocol.FailureOutcome(last.Sent)
	case last.Declined:
		return f.doubtProblem("the leader was lost before it responded, and this route cannot deduplicate a retried request")
	case f.inDoubt && last.SessionExpired:
		return f.doubtProblem("the cluster no longer has the balancer's session, so the outcome of the write is unknown")
	case !last.Sent || last.Kind == retry.Responded: // never sent, or rejected by the backend
		return f.waitProblem(waitExpired)
	}
	return f.attemptProblem(), protocol.OutcomeUnknown
}

// waitProblem is for a request that no backend accepted because it timed out, the hold queue was full
// or the client disconnected. Unless it is a write in doubt, it gets a 503 and was not applied.
func (f *failure) waitProblem(waited waitResult) (*protocol.Problem, protocol.Outcome) {
	if !f.inDoubt {
		problem := &protocol.Problem{Status: fasthttp.StatusServiceUnavailable, Close: f.clientGone()}
		problem.Code, problem.Message = f.waitFailure(waited)
		return problem, protocol.NotApplied
	}

	var reason string
	switch {
	case f.fromOldCluster:
		reason = "its cluster has been replaced by one that does not know the outcome of the write"
	case waited == waitQueueFull || f.drainTimedOut:
		reason = "the write could not wait for a new leader because too many requests are waiting or the balancer is shutting down"
	default:
		reason = "no other leader reported the outcome of the write" + f.describeWait()
	}
	return f.doubtProblem("the leader was lost before it responded, and " + reason)
}

// doubtProblem is for a write whose outcome can no longer be determined.
func (f *failure) doubtProblem(reason string) (*protocol.Problem, protocol.Outcome) {
	return &protocol.Problem{
		Status:  fasthttp.StatusGatewayTimeout,
		Code:    protocol.CodeOutcomeUnknown,
		Message: reason,
		Close:   f.clientGone(),
	}, protocol.OutcomeUnknown
}

// attemptProblem describes why the last attempt did not receive a response.
func (f *failure) attemptProblem() *protocol.Problem {
	result := f.last
	problem := &protocol.Problem{Status: fasthttp.StatusBadGateway, Code: "backend_broken", Message: result.Err.Error()}
	switch {
	case result.Kind == retry.TimedOut:
		problem.Status = fasthttp.StatusGatewayTimeout
		problem.Code = "backend_timeout"
		if errors.Is(result.Err, os.ErrDeadlineExceeded) {
			problem.Message = "the backend did not respond within " + f.describeTimeout()
		}
	case result.Kind == retry.HeadersTooLarge:
		problem.Code = "backend_header_too_large"
		problem.Message = "the backend's response headers exceed the --max-header limit of " +
			strconv.Itoa(f.req.settings.Limits.HeaderBytes) + " bytes"
	case f.isCertificateRefusal(result.Err):
		problem.Message = certificateAdvice
	case result.Kind == retry.Broken && result.Sent:
		problem.Message = "the backend" + describeBackendError(result.Err)
	}
	return problem
}

// certificateAdvice explains a refusal that checks do not reveal, because they present health.crt.
const certificateAdvice = "the backend refused the balancer's TLS connection; " +
	"requests need a client certificate that it accepts, as backend.crt and backend.key in the certs directory " +
	"(health.crt is only for checks)"

// isCertificateRefusal reports whether err means that another service wants a different backend.crt.
func (f *failure) isCertificateRefusal(err error) bool {
	return dial.IsCertificateRefusal(err) && !f.view.IsDengine
}

// describeTimeout formats the last attempt's timeout along with the setting that controls it.
func (f *failure) describeTimeout() string {
	switch f.shortened {
	case forReplay:
		limit := f.last.Deadline.Sub(f.last.Start).Round(time.Millisecond)
		return limit.String() + " (half of the remaining --hold-timeout)"
	case byKeyLifetime:
		return describeKeyLifetime()
	}

	source := f.req.timeoutSource.String()
	if f.req.pollWait > 0 {
		source = "the request's wait plus " + source
	}

	return f.req.timeout.String() + " (" + source + ")"
}

func describeKeyLifetime() string {
	return keyLifetime.String() + " (for retries under an Idempotency-Key)"
}

// describeWait formats the request's elapsed time along with the timeout that expired. The elapsed
// time can exceed the timeout.
func (f *failure) describeWait() string {
	limit := f.req.settings.HoldTimeout.String() + " (--hold-timeout)"
	if hold := f.req.holdTimeout; hold < f.req.settings.HoldTimeout {
		limit = hold.String() + " (the failfast parameter)"
	}
	if f.req.isRead() && !f.now.Before(f.readDeadline) {
		limit = f.describeTimeout()
	}
	if f.keyExpired {
		limit = describeKeyLifetime()
	}

	return fmt.Sprintf(" within %v; the limit is %s", f.now.Sub(f.req.arrived).Round(time.Millisecond), limit)
}

// waitFailure returns the error code and message for a request that gave up waiting to be sent.
func (f *failure) waitFailure(waited waitResult) (code, message string) {
	settings := f.req.settings
	switch {
	// A client that half-closes to withdraw a write still reads the response, so if the leader was
	// overloaded, report that instead.
	case waited == waitClientGone && f.obstacle.overload == nil:
		return "client_left", "the client closed or half-closed the connection while the request was waiting for a backend: " +
			"nothing was changed; keep the connection open until the response arrives"
	case waited == waitQueueFull:
		return protocol.CodeOverloaded, fmt.Sprintf(
			"too many requests are waiting for a backend (the limit is %d requests or %d bytes); retry later",
			settings.MaxHeldRequests, settings.MaxHeldBytes)
	case f.drainTimedOut:
		return f.noBackendCode(), "the balancer is shutting down and --drain-timeout (" + settings.DrainTimeout.String() +
			") has expired; retry the request"
	case errors.Is(f.obstacle.err, pool.ErrBusy):
		return protocol.CodeOverloaded, "all connections to the backend are in use: " + settings.BackendConnsLimit
	case errors.Is(f.obstacle.err, errNoSlot):
		return protocol.CodeOverloaded, "too many writes are in flight; retry later"
	case errors.Is(f.obstacle.err, upstream.ErrLongRunningLimit):
		return protocol.CodeOverloaded, "uploads, WebSockets and long polls, or this client's long-running requests, " +
			"are using at least half of the connections to the backend: " + settings.BackendConnsLimit
	case f.obstacle.overload != nil:
		return cmp.Or(f.obstacle.overload.Code, protocol.CodeOverloaded),
			cmp.Or(f.obstacle.overload.Message, "the leader rejected every attempt at the write; retry later")
	}

	if f.isCertificateRefusal(f.obstacle.err) {
		return f.noBackendCode(), certificateAdvice
	}
	if reason := f.view.ReplacedReason; reason != "" {
		return "other_cluster", reason
	}
	if err := f.view.KindMismatch(); err != nil {
		return "no_backend", "no backend can serve the request: " + err.Error()
	}
	if reason := f.view.UnprotectedReason(f.req.isRead()); reason != "" {
		return "no_backend", "no backend can serve the request: " + reason
	}

	within := f.describeWait()
	code = f.noBackendCode()
	if code == protocol.CodeNoLeader {
		if backend := f.view.Writer(); backend != nil && f.obstacle.err != nil {
			within += ", because the last attempt to reach leader " + backend.Name() + " at " + backend.HTTP +
				" failed (" + f.obstacle.err.Error() + ")"
		}
		return code, "no leader accepted the write" + within + "; it was not applied and is safe to retry"
	}
	return code, "no backend could serve the request" + within + "; retry the request"
}

// noBackendCode returns the error code to use when no backend is available.
func (f *failure) noBackendCode() (code string) {
	if !f.req.isRead() {
		return protocol.CodeNoLeader
	}
	return "no_backend"
}

// describeBackendError describes how err cut a response short. The result is meant to be appended
// to "the backend".
func describeBackendError(err error) string {
	const early = " before its response was complete"
	switch {
	case errors.Is(err, httpmsg.ErrBadResponse):
		return "'s " + err.Error()
	case isAnyOf(err, syscall.ECONNRESET, syscall.EPIPE):
		return " reset the connection" + early
	case isAnyOf(err, io.EOF, io.ErrUnexpectedEOF):
		return " closed the connection" + early
	}
	return " was cut off" + early
}

// describeStreamError describes why a response body was cut short, and reports whether the client
// caused it.
func describeStreamError(err error, settings *Settings) (cause string, byClient bool) {
	switch {
	case isAnyOf(err, upstream.ErrClientGone, upstream.ErrClientStalled, upstream.ErrUploadFailed):
		return err.Error(), true
	case isAnyOf(err, upstream.ErrEvicted, upstream.ErrStranded, upstream.ErrOutOfTouch, upstream.ErrStopping,
		upstream.ErrWatchSilent, errNotResumed):
		return err.Error(), false
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "the backend sent nothing for " + settings.BackendTimeout.String() + " (--backend-timeout)", false
	}
	return "the backend" + describeBackendError(err), false
}
