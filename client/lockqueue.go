package client

import (
	"context"
	"errors"
	"time"
)

// This file contains the client's part in taking turns at a lock. None of it is needed for mutual
// exclusion. The Python client follows the same rules:
//
//   - The poll replaces the read before the put, and always carries the first ETag that the waiter
//     saw, so a waiter that loses a race keeps its place.
//   - A waiter that loses a race asks for twice the time that its put took. Asking for long turns
//     from the start would make every dead waiter costly.
//   - A Python client queues one waiter per lock at a time, because a process may have only 256
//     file descriptors. Go raises that limit at startup.
//   - A poll ends by the caller's deadline, because some proxies keep a request open after its
//     client has hung up.
//   - A free lock that has a queue is left to the queue, for up to 250 ms or a quarter of the
//     call's time. Otherwise the last holder would usually win again. The client reads the key
//     until it sees the next holder, so a call that does not wait never reports a free lock as
//     held.
//   - After reacquiring a lock for a second, a client goes through the queue once. A read reports
//     only its own node's queue, so this is what lets in a waiter on another node. Calls that do
//     not wait are exempt, and a new process, such as "dengine-node lock", remembers no earlier
//     acquisitions. A loop of those can keep winning against a much slower waiter, but only if the
//     two always use different nodes.

const (
	// maxYield is the longest that a client leaves a free lock to others. It first checks on them
	// after yieldBackoff, which then doubles.
	maxYield     = 250 * time.Millisecond
	yieldBackoff = 4 * time.Millisecond

	// maxStreak is how long a client may keep reacquiring a lock without going through its queue.
	maxStreak = time.Second
)

// A queuePlace is what a waiter tells the nodes, so that it keeps its place from one poll to the next.
type queuePlace struct {
	ticket uint64        // the first ETag that it saw on the key
	claim  time.Duration // how long it needs to write the key; zero until it has lost a race
}

// A streak is a series of acquisitions of one lock, each following the same client's release.
type streak struct {
	key        string
	etag       uint64 // of the last acquisition
	start, end time.Time
}

// yieldLimit returns how long a call may leave a free lock to others and still acquire it in time.
func yieldLimit(ctx context.Context, timeout time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline))
	}
	return min(maxYield, timeout/4)
}

// yieldAfterStreak goes through the queue if the client has been reacquiring the lock for too long.
// Only the queue takes account of waiters on other nodes.
func (l *lease) yieldAfterStreak(ctx, graceCtx context.Context) (acquired bool) {
	last := l.client.lastStreak.Load()
	if last == nil || last.key != l.key || time.Since(last.end) > maxYield {
		return false
	}
	if time.Since(last.start) < maxStreak {
		l.streakStart = last.start
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, yieldLimit(ctx, defaultTimeout))
	defer cancel()
	acquired, _ = l.acquireInTurn(ctx, graceCtx, &queuePlace{ticket: last.etag}) // the caller can still try normally
	return acquired
}

// acquireInTurn queues for the key and writes it once it is absent. If it returns false without an
// error, the caller must read the key again.
func (l *lease) acquireInTurn(ctx, graceCtx context.Context, place *queuePlace) (acquired bool, err error) {
	l.streakStart = time.Time{}
	it, err := l.waitInQueue(ctx, *place)
	if err != nil || it.ETag != 0 {
		return false, err
	}

	start := time.Now()
	err = l.put(graceCtx, start.Add(defaultTimeout), 0)
	if errors.Is(err, ErrConditionFailed) || errors.Is(err, ErrUnavailable) {
		place.claim = 2 * time.Since(start).Round(time.Millisecond)
		return false, nil
	}
	return err == nil, err
}

// waitInQueue returns the key once it is absent or has our value. Unlike Client.Wait, it returns an
// error during an outage.
func (l *lease) waitInQueue(ctx context.Context, place queuePlace) (Item, error) {
	for {
		// A proxy may not pass on that we have hung up, so leave the queue by our deadline.
		r := request{wait: pollWait, deadline: time.Now().Add(pollWait + 3*blockingProgressLimit)}
		if deadline, ok := ctx.Deadline(); ok {
			r.wait = min(r.wait, max(time.Until(deadline), 0).Truncate(time.Millisecond)+time.Millisecond)
		}

		it, err := l.client.poll(ctx, r, l.key, place.ticket, "&queue="+place.claim.String())
		if err != nil || it.ETag == 0 || it.Value == l.value {
			return it, err
		}
	}
}
