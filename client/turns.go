package client

import (
	"context"
	"fmt"
	"time"
)

var errNoTurn = fmt.Errorf("not sent, because other calls got %w", errAttemptTimeout)

// noTurn returns the result of an attempt that starts waiting now and is never sent.
func noTurn() attemptResult {
	result := attemptResult{err: errNoTurn}
	result.resp.delivery = delivery{unsent: true, waitingSince: time.Now()}
	return result
}

// A semaphore limits the number of calls that are sent to one address. Sending to it acquires a turn.
type semaphore chan struct{}

// newSemaphores returns a semaphore for each of Client.urls.
func newSemaphores(servers, turns int) []semaphore {
	all := make([]semaphore, servers)
	for i := range all {
		all[i] = make(semaphore, turns)
	}
	return all
}

func (s semaphore) tryAcquire() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

// releaseWithin gives up the caller's turn after limit, or when release is called if that is sooner.
func (s semaphore) releaseWithin(limit time.Duration) (release func()) {
	timer := time.AfterFunc(limit, func() { <-s })
	return func() {
		if timer.Stop() {
			<-s
		}
	}
}

// A waitResult says how awaitTurn ended.
type waitResult int

const (
	gaveUp waitResult = iota
	gotTurn
	woken
)

// awaitTurn waits until the call has a turn or wake is closed. It gives up at the progress limit, or
// when it is too late to start an attempt.
func (rt *retrier) awaitTurn(ctx context.Context, turns semaphore, wake <-chan struct{}) waitResult {
	timeout := time.NewTimer(min(rt.req.progressLimit, time.Until(rt.req.deadline)-rt.minAttemptTime))
	defer timeout.Stop()

	select {
	case turns <- struct{}{}:
		if rt.canStartAttempt(ctx) {
			return gotTurn
		}
		<-turns
	case <-wake:
		if rt.canStartAttempt(ctx) {
			return woken
		}
	case <-timeout.C:
	case <-ctx.Done():
	}
	return gaveUp
}
