package proxy

import (
	"cmp"
	"errors"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/valyala/fasthttp"
)

// reportAttempt tells the registry what an attempt has shown about the backend. A backend that refuses connections receives no
// requests until its next report. If only a connection broke, the backend is checked again: a request that makes a backend close
// its connection must not take the backend from all other clients.
func (x *exchange) reportAttempt(a *policy.Attempt) {
	registry := x.proxy.Registry
	be := x.last.backend
	err := x.last.err
	if x.api == policy.APINone {
		be.Outlier.NoteResult(a.End != policy.Answered || a.Status >= fasthttp.StatusBadRequest)
	}
	switch a.End {
	case policy.Unreachable:
		switch {
		case errors.Is(err, pool.ErrBusy):
			x.record.Held += time.Since(x.last.began)
		case isRefused(err):
			registry.Suspect(be, err)
		case !errors.Is(err, errLongBusy) && !errors.Is(err, pool.ErrClosed) && !errors.Is(err, pool.ErrNewLeader):
			registry.CheckNow(be)
			if errors.Is(err, os.ErrDeadlineExceeded) { // for example because of a firewall that lets the checks pass
				be.Outlier.MarkHung(x.last.responses)
			}
		}
	case policy.Broken, policy.TimedOut:
		if errors.Is(err, errUnfit) || errors.Is(err, errHurry) { // the registry knows the cause
			return
		}
		x.last.wasLost = a.Sent
		registry.CheckNow(be)
		if errors.Is(err, errSilent) {
			be.Outlier.MarkHung(x.last.responses)
		}
	case policy.Answered:
		x.reportResponse(a)
	}
}

// reportResponse is reportAttempt for an attempt with a response.
func (x *exchange) reportResponse(a *policy.Attempt) {
	registry := x.proxy.Registry
	be := x.last.backend
	speaksProtocol := x.mem.response.IsFromNode || a.Outcome != ""
	if a.Status != fasthttp.StatusServiceUnavailable || !speaksProtocol {
		be.Outlier.NoteResponse()
		if a.Status == fasthttp.StatusConflict && a.Outcome == protocol.OutcomeUnknown && x.number.identity.IsSet() {
			x.learnExpiry(a)
		}
		return
	}
	p := protocol.ParseProblem(x.last.body)
	a.Unready = p.TryElsewhere()
	lacksLeader := p.Code == protocol.CodeNoLeader || p.Code == protocol.CodeLeaderUnreachable
	if x.class == policy.Read && lacksLeader {
		registry.RefusedRead(be)
		return
	}
	be.Outlier.NoteResponse()
	switch {
	case x.class != policy.Write || a.Outcome != protocol.NotApplied:
	case a.Unready:
		registry.Suspect(be, errNotLeading)
		registry.CheckAll() // another node may lead already
	default:
		x.last.pushback = &p
	}
}

// isRefused reports whether an error shows that a backend serves no requests. Other errors may mean that it is slow.
func isRefused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET) ||
		errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, net.ErrClosed)
}

// errNotLeading is why a backend that was the leader receives no requests until its next report.
var errNotLeading = errors.New("it rejected a write, because it does not lead now")

// learnExpiry handles a conflict that may mean that the cluster does not know the session. If so, this attempt was not executed.
func (x *exchange) learnExpiry(a *policy.Attempt) {
	if protocol.ParseProblem(x.last.body).Code != protocol.CodeSessionUnknown {
		return
	}
	a.Expired = true
	a.IsDecided = false
	x.proxy.Sessions.Lose(x.number.identity)
	if !x.number.isInDoubt {
		x.finishNumber() // the write gets a number of the next session
	}
}

var (
	// errUnfit ends an attempt of a read, because its backend can no longer serve it.
	errUnfit = errors.New("the backend fails its checks or cannot serve reads any more, and others can")
	// errSilent ends an attempt of a read, because its backend hangs.
	errSilent = errors.New("the backend answers no requests, not even a probe of the balancer")
)

// maxCheckPause is the longest time between two checks of a waiting request.
const maxCheckPause = time.Second

// Wait implements pool.Patience. It ends the wait for the backend when the time is over or the client has left. A read of the
// nodes' API can also leave a backend that does not serve it. Other backends would execute any other slow request once more.
func (x *exchange) Wait(waited time.Duration) (more time.Duration, err error) {
	now := time.Now()
	left := x.settings.BackendTimeout - waited
	if !x.last.by.IsZero() {
		left = x.last.by.Sub(now)
		x.noteSlow(now)
	}
	mayLeave := x.class == policy.Read && x.upload == nil && !x.asksToSwitch() && !x.last.by.IsZero()
	switch {
	case left <= 0:
		err = os.ErrDeadlineExceeded
	case waited == 0:
	case mayLeave && (x.api != policy.APINone || x.isRoute):
		err = cmp.Or(x.checkBackend(now), x.checkDrain())
	}
	canEndEarly := x.last.by.IsZero() || x.api == policy.APINone || x.pollTime > 0
	if err == nil && waited > 0 && canEndEarly && x.client.Conn().HasLeft() {
		err = errClientGone
	}
	if x.pollTime > 0 {
		return min(left, pollCheckPause), err
	}
	return min(left, max(now.Sub(x.last.began)/8, checkPause), maxCheckPause), err
}

// checkBackend returns an error if a waiting read should go elsewhere.
func (x *exchange) checkBackend(now time.Time) error {
	be := x.last.backend
	if n := be.Outlier.Responses.Load(); n != x.last.responses {
		x.last.responses = n
		x.last.respondedAt = now
	}
	v := x.proxy.Registry.View()
	wait := policy.ReadWait{
		Unusable:       v.ShouldMoveRead(be),
		HasAlternative: v.Reader(x.api, 0, x.mem.tried) != nil,
		Age:            now.Sub(x.last.began),
		Quiet:          now.Sub(x.last.respondedAt),
		Probed:         be.Outlier.Probing(now),
		Patience:       x.settings.ReadAttemptTimeout,
	}
	if x.pollTime > 0 { // its age says nothing about the work that another node would repeat
		wait.Age = 0
	}
	switch wait.Next() {
	case policy.StepProbe:
		x.proxy.Registry.Probe(be, wait.HungAfter())
	case policy.StepLeave:
		x.proxy.Traffic.ReadFailovers.Add(1)
		return errUnfit
	case policy.StepHung:
		x.proxy.Traffic.ReadFailovers.Add(1)
		return errSilent
	}
	return nil
}
