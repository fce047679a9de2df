package client

import (
	"context"
	"time"
)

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

// attemptInTurn sends a call that cannot be batched, once there is room for it.
func (rt *retrier) attemptInTurn(ctx context.Context) attemptResult {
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
	return rt.attemptAlone(ctx)
}
