package proxy

import (
	"cmp"
	"errors"
	"os"
	"time"

	"github.com/dengine/dengine/lb/internal/policy"
)

var (
	// errCannotServe ends an attempt of a read, because its backend can no longer serve it.
	errCannotServe = errors.New("the backend fails its checks or cannot serve reads any more, and others can")
	// errBackendHangs ends an attempt of a read, because its backend hangs.
	errBackendHangs = errors.New("the backend answers no requests, not even a probe of the balancer")
)

// maxCheckPause is the longest time between two checks of a waiting request.
const maxCheckPause = time.Second

// Wait implements pool.Supervisor. The connection calls it before each read of the response, and
// again whenever the returned time has passed without data. So a request that waits for a backend
// needs no goroutine that watches it.
func (x *exchange) Wait(waited time.Duration) (time.Duration, error) {
	now := time.Now()
	isStreaming := x.last.deadline.IsZero()
	left := x.settings.BackendTimeout - waited // each part of a stream has its own timeout
	if !isStreaming {
		left = x.last.deadline.Sub(now)
		x.noteSlow(now)
	}
	if left <= 0 {
		return 0, os.ErrDeadlineExceeded
	}
	if waited > 0 { // a prompt response does not pay for the checks
		if err := x.checkWait(now, isStreaming); err != nil {
			return 0, err
		}
	}
	if x.pollTime > 0 {
		return min(left, pollCheckPause), nil
	}
	pause := max(now.Sub(x.last.began)/8, checkPause) // old attempts are checked less often
	return min(left, pause, maxCheckPause), nil
}

// checkWait returns an error if the request should stop waiting for its backend.
func (x *exchange) checkWait(now time.Time, isStreaming bool) error {
	// Only reads of dengine nodes move on. Any other slow request would be as slow elsewhere.
	isForNodes := !x.isForeign || x.isRoute
	if x.isRead && isForNodes && x.upload == nil && !x.asksToSwitch() && !isStreaming {
		errBackend := x.checkBackend(now)
		errDrain := x.checkDrain()
		if err := cmp.Or(errBackend, errDrain); err != nil {
			return err
		}
	}
	// Any other request is for the nodes' API and ends soon, so its client is not checked.
	mayTakeLong := isStreaming || x.isForeign || x.pollTime > 0
	if mayTakeLong && x.client.Conn().HasLeft() {
		return errClientGone
	}
	return nil
}

// checkBackend returns an error if a waiting read should go elsewhere.
func (x *exchange) checkBackend(now time.Time) error {
	backend := x.last.backend
	if n := backend.Outlier.Responses.Load(); n != x.last.responses {
		x.last.responses = n
		x.last.respondedAt = now
	}
	view := x.view()
	wait := policy.ReadWait{
		Unusable:       view.ShouldMoveRead(backend),
		HasAlternative: view.Reader(x.api, 0, x.mem.tried) != nil,
		Age:            now.Sub(x.last.began),
		Quiet:          now.Sub(x.last.respondedAt),
		Probed:         backend.Outlier.Probing(now),
		AttemptTimeout: x.settings.ReadAttemptTimeout,
	}
	if x.pollTime > 0 { // its age says nothing about the work that another node would repeat
		wait.Age = 0
	}
	switch wait.Next() {
	case policy.StepProbe:
		x.proxy.Registry.Probe(backend, wait.HungAfter())
	case policy.StepLeave:
		x.proxy.Traffic.ReadFailovers.Add(1)
		return errCannotServe
	case policy.StepHung:
		x.proxy.Traffic.ReadFailovers.Add(1)
		return errBackendHangs
	}
	return nil
}
