package proxy

import (
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// checkInterval is how often a held request checks that its client is still connected.
const checkInterval = 100 * time.Millisecond

const (
	// maxBackoff caps the delay before retrying on a backend that could not accept the request.
	maxBackoff = 50 * time.Millisecond
	// maxBusyBackoff applies instead if the backend is overloaded, never answered the request, or
	// has too many long-running requests.
	maxBusyBackoff = time.Second
)

// HoldQueue counts and limits the requests that are waiting for a backend.
type HoldQueue struct {
	Requests connlimit.Shares
	Bytes    connlimit.Shares
	Total    atomic.Uint64 // requests held since startup
	Dropped  atomic.Uint64 // requests not sent or retried because the client disconnected
	Refused  atomic.Uint64 // requests rejected because the queue was full
}

// tryAcquire reserves space in the queue for a request and reports whether it succeeded.
func (q *HoldQueue) tryAcquire(client netip.Addr, size int, settings *Settings) bool {
	if q.Requests.TryAcquire(client, 1, int64(settings.MaxHeldRequests)) {
		if q.Bytes.TryAcquire(client, int64(size), int64(settings.MaxHeldBytes)) {
			return true
		}
		q.Requests.Release(client, 1)
	}
	q.Refused.Add(1)
	return false
}

func (q *HoldQueue) release(client netip.Addr, size int) {
	q.Requests.Release(client, 1)
	q.Bytes.Release(client, int64(size))
}

// holdState tracks a request's deadlines and backoff across attempts.
type holdState struct {
	readDeadline time.Time // overall deadline for a read, covering all attempts
	holdDeadline time.Time // when to stop waiting for a backend
	triedSince   time.Time // when buffers.tried was last reset
	holds        int       // times held so far; used as the backoff exponent
	extended     bool      // holdDeadline has been extended after losing a leader

	heldEarlier time.Duration // time that a long poll was held during earlier outages
}

type waitResult uint8

const (
	waitReady      waitResult = iota // a backend is available and the client is still connected
	waitExpired                      // timed out, or no backend will become available
	waitQueueFull                    // the hold queue is full
	waitClientGone                   // the client disconnected
)

// hold blocks until pickBackend returns a backend. This is what hides elections from clients. If
// the client disconnects in the meantime, hold returns early and the request is not sent.
func (x *exchange) hold() (*routing.Backend, waitResult) {
	size := x.req.out.Client.Head.Size + len(x.req.out.Client.Body)
	if !x.proxy.Queue.tryAcquire(x.req.out.ClientAddr, size, x.req.settings) {
		return nil, waitQueueFull
	}
	defer x.proxy.Queue.release(x.req.out.ClientAddr, size)

	start := time.Now()
	if x.req.isRead() { // time spent in backends does not count towards HoldTimeout
		held := x.record.Held - x.holding.heldEarlier
		x.holding.holdDeadline = earlier(x.holding.readDeadline, start.Add(x.req.settings.HoldTimeout-held))
		if held > x.req.settings.HoldTimeout { // used up by connection attempts
			return nil, waitExpired
		}
	}

	if x.holding.holds == 0 {
		x.proxy.Queue.Total.Add(1)
	}
	backoffUntil := start.Add(x.backoff())
	epoch := x.dedup.epoch
	x.holding.holds = min(x.holding.holds+1, 10)

	for {
		now := time.Now()
		x.resetTried(now)
		view := x.view()
		wakeAt := now.Add(checkInterval)
		backend := x.pickBackend(view)

		// The backoff only protects the backend we just tried, so skip it if there is a new leader.
		leaderChanged := !x.req.isRead() && (backend != x.attempt.backend || x.dedup.epoch != epoch)
		switch {
		case x.clusterReplaced(backend, view), view.Misconfigured(), view.AllUnprotected():
			return nil, waitExpired
		case backend == nil: // the last attempt's failure is no longer the reason we are waiting
			x.attempt.err = nil
			x.attempt.overload = nil
		case leaderChanged || !time.Now().Before(backoffUntil):
			return backend, x.checkClient()
		default: // still backing off
			wakeAt = earlier(wakeAt, backoffUntil)
		}

		if x.expired(x.holding.holdDeadline) {
			return nil, waitExpired
		}
		_, waited := awaitChan(x, view.Changed, earlier(wakeAt, x.holding.holdDeadline))
		if waited == waitClientGone {
			return nil, waited
		}
	}
}

// expired reports whether deadline or the drain timeout has passed.
func (x *exchange) expired(deadline time.Time) bool {
	return x.proxy.drainTimedOut() || !time.Now().Before(deadline)
}

// clusterReplaced reports whether waiting is futile because the cluster we were serving has been
// replaced by another. backend is the result of pickBackend.
func (x *exchange) clusterReplaced(backend *routing.Backend, view *routing.View) bool {
	if x.dedup.inDoubt {
		return x.dedup.seq.FromOldCluster()
	}
	return backend == nil && view.ReplacedReason != ""
}

// backoff returns the delay before retrying on the same backend. It grows exponentially with each
// hold.
func (x *exchange) backoff() time.Duration {
	if x.holding.holds == 0 {
		return 0
	}

	limit := maxBackoff
	if x.attempt.overload != nil || x.attempt.unanswered || errors.Is(x.attempt.err, upstream.ErrLongRunningLimit) {
		limit = maxBusyBackoff
	}
	return min(time.Millisecond<<x.holding.holds, limit)
}

// checkClient returns waitReady if the client is still connected. Otherwise it counts the request
// as dropped and returns waitClientGone, and the caller must not send it.
func (x *exchange) checkClient() waitResult {
	if x.req.out.Client.Conn().ClientGone() {
		x.proxy.Queue.Dropped.Add(1)
		return waitClientGone
	}
	return waitReady
}

// awaitChan waits until deadline for a value from ch, periodically checking that the client is
// still connected. A received value is always returned, even if the client has disconnected.
func awaitChan[T any](x *exchange, ch <-chan T, deadline time.Time) (value T, waited waitResult) {
	start := time.Now()
	defer func() { x.record.Held += time.Since(start) }()
	check := time.NewTimer(checkInterval)
	defer check.Stop()

	for {
		remaining := time.Until(deadline)
		if remaining <= 0 {
			return value, waitExpired
		}

		check.Reset(min(remaining, checkInterval))
		select {
		case value = <-ch:
			return value, x.checkClient()
		case <-x.proxy.DrainExpired:
			return value, waitExpired
		case <-check.C:
			if waited := x.checkClient(); waited != waitReady {
				return value, waited
			}
		}
	}
}
