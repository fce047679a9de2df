package client

import (
	"context"
	"time"
)

// Calls that cannot be batched would each open a connection during a stall, and a client close to
// its CPU limit would then spend so long on TLS handshakes that its next calls timed out too. That
// starts before any call has failed, so their limit always applies:
//
//   - Up to 64 per address and direction are in flight, and the rest wait in the client like those
//     behind probes. A call stops counting after a second. Renewals, watches and long polls are
//     exempt.
//   - A call that has to wait keeps 300 ms for its attempt, or half of its time if that is less. In
//     a backlog, every call would otherwise start just before its deadline, and lose its connection
//     by timing out.
//   - A wait that times out does not make the retry open a new connection.

const (
	// maxUnbatched is how many calls that cannot be batched are sent to one address at a time, in each
	// direction. Each needs its own connection, and opening one costs many times as much as a call.
	maxUnbatched = 64

	// unbatchedTurn is how long a call counts towards maxUnbatched, so that calls that are slow or stuck
	// cannot shut out the others.
	unbatchedTurn = time.Second
)

// isLimited reports whether a call that cannot be batched counts towards maxUnbatched.
func (rt *retrier) isLimited() bool {
	r := &rt.req
	return rt.client.reads != nil && r.wait == 0 && !r.retryForever && !r.isRenewal
}

// attemptInTurn calls attempt once the call has one of the maxUnbatched turns.
func (rt *retrier) attemptInTurn(ctx context.Context, attempt func(context.Context) attemptResult) attemptResult {
	b := rt.client.reads
	if rt.req.isWrite {
		b = rt.client.writes
	}

	turns := b.unbatched[rt.server]
	if !turns.tryAcquire() {
		// An attempt that is cut short loses its connection, so don't start one at the last moment.
		rt.minAttemptTime = max(rt.minAttemptTime, min(2*minWithdrawLead, time.Until(rt.req.deadline)/2))

		unsent := noTurn()
		if rt.awaitTurn(ctx, turns, nil) != gotTurn {
			return unsent
		}
	}

	release := turns.releaseWithin(unbatchedTurn)
	defer release()
	return attempt(ctx)
}
