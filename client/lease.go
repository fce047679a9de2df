package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

// These thresholds are percentages of the TTL, measured from when the last renewal was first sent.
const (
	renewPercent = 33
	lostPercent  = 80
)

// outageBackoff is how long a blocking call waits before starting over during an outage.
const outageBackoff = 250 * time.Millisecond

var errLeaseLost = errors.New("the key expired or another client changed it")

// A lease is a key with a TTL that this client writes, renews and deletes. Locks and registrations
// are built on it. None of its writes depends on an Idempotency-Key, so they keep working
// when the deduplication table is full.
type lease struct {
	client     *Client
	key, value string
	ttl        time.Duration

	etag      uint64                    // returned by the last acknowledged put
	inDoubt   bool                      // a later put may have changed the ETag
	renewedAt atomic.Pointer[time.Time] // when the last acknowledged put or renewal was first sent

	streakStart time.Time // set if this lock continues the client's last streak
}

func (c *Client) newLease(key, value string, ttl time.Duration) (*lease, error) {
	if ttl < time.Second {
		return nil, fmt.Errorf("ttl of %q is %v: want at least 1s", key, ttl)
	}
	return &lease{client: c, key: key, value: value, ttl: ttl}, nil
}

// timeAt returns the time at which the given percentage of the TTL will have elapsed.
func (l *lease) timeAt(percent time.Duration) time.Time {
	return l.renewedAt.Load().Add(l.ttl / 100 * percent)
}

// newRequest returns a request with the given deadline. Its progress limit is short enough for a
// renewal to fail over from a hung server.
func (l *lease) newRequest(deadline time.Time) request {
	return request{deadline: deadline, progressLimitCap: min(l.ttl/6, maxProgressLimit)}
}

// get reads the key. If it does not exist, the item's ETag is 0 and queued reports whether other
// clients are waiting to create it.
func (l *lease) get(ctx context.Context, deadline time.Time) (it Item, queued bool, err error) {
	r := l.newRequest(deadline)
	if l.client.consistency == Linearizable { // batches are read at the client's level
		r.batcher, r.op = l.client.reads, Op{key: l.key}
		r.precedesWrite = true
	}

	items, err := l.client.read(ctx, r, Linearizable, l.key)
	if err != nil {
		return Item{}, false, err
	}
	return items[0].expiringItem(time.Now()), items[0].Queued, nil
}

// write executes a put or delete if the key has the given ETag. It can join a batch, and has an
// idempotency key only there.
func (l *lease) write(ctx context.Context, deadline time.Time, op Op, etag uint64) ([]Result, error) {
	r, pool := l.newRequest(deadline), l.client.pool

	// Renewals and releases must not depend on closing, which a full deduplication table can prevent.
	if op.name == "put" {
		keys := []keySpan{{key: l.key}}
		if err := l.client.closeAbandoned(ctx, &r, pool.conflicts(keys), keys); err != nil {
			return nil, err
		}
	}

	r.id, _ = pool.begin(nil, nil)
	defer pool.release(r.id)
	r.batcher, r.batchKey = l.client.writes, r.id.newKey()
	return l.client.transact(ctx, r, If(l.key, etag), op)
}

// firstWriteDeadline returns the deadline for the write that acquires the key. It is capped at half
// of the TTL, because a slower response would leave no time to renew.
func (l *lease) firstWriteDeadline(deadline time.Time) time.Time {
	return time.Now().Add(min(l.ttl/2, time.Until(deadline)))
}

// put writes the key if it has the given ETag, or is absent if that is 0. The condition keeps a delayed
// copy from replacing a later value.
func (l *lease) put(ctx context.Context, deadline time.Time, etag uint64) error {
	sent := time.Now()
	results, err := l.write(ctx, l.firstWriteDeadline(deadline), Put(l.key, l.value, l.ttl), etag)
	if err != nil {
		// A retried put fails its condition if the first attempt was executed.
		l.inDoubt = l.inDoubt || errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrConditionFailed)
		return err
	}

	l.etag = results[0].ETag
	l.inDoubt = false
	l.renewedAt.Store(&sent)
	return nil
}

// adopt claims a key that we wrote, perhaps by a put whose response was lost, and resets its TTL. Repeating the
// put would change the ETag, leaving us with the same problem if that response were lost too.
func (l *lease) adopt(ctx context.Context, deadline time.Time, etag uint64) error {
	l.etag = etag
	return l.touch(ctx, l.firstWriteDeadline(deadline))
}

// touch resets the TTL if the key still has our ETag. The new TTL is measured from the first
// attempt, since we can't tell which attempt took effect. It is never batched, so it cannot
// be held up by other calls.
func (l *lease) touch(ctx context.Context, deadline time.Time) error {
	sent := time.Now()
	op := Op{name: "touch", key: l.key, ttl: l.ttl}
	r := l.newRequest(deadline)
	r.isRenewal = true
	if _, err := l.client.transact(ctx, r, If(l.key, l.etag), op); err != nil {
		return err
	}
	l.renewedAt.Store(&sent)
	return nil
}

// keepAlive renews the key periodically. It returns nil when ctx is done, or an error if the key is
// lost.
func (l *lease) keepAlive(ctx context.Context) error {
	for sleep(ctx, time.Until(l.timeAt(renewPercent))) {
		if err := l.renew(ctx); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}

// renew resets the TTL. It ignores the client's timeout and retries until the key is considered
// lost.
func (l *lease) renew(ctx context.Context) error {
	deadline := l.timeAt(lostPercent)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()

	for {
		err := l.touch(ctx, deadline)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, ErrConditionFailed):
			return errLeaseLost
		case !sleep(ctx, l.newRequest(deadline).progressLimitCap/backoffDivisor):
			// Don't wrap err, because a lost key must not match ErrUnavailable.
			return fmt.Errorf("the key was not renewed in time: %v", err)
		}
	}
}

// remove deletes the key if we still own it, and returns errLeaseLost otherwise. If it cannot find out,
// owned is false.
//
// A retried delete fails its condition whether we lost the key or just the first response. An
// idempotency key tells the two apart, and so does reading first, which takes another round trip.
func (l *lease) remove(ctx context.Context) (owned bool, err error) {
	deadline := time.Now().Add(l.cleanupTimeout())
	if l.inDoubt {
		return l.readAndRemove(ctx, deadline)
	}

	// Leave time for the other way, in case a full deduplication table holds this write up.
	r, pool := l.newRequest(time.Now().Add(l.cleanupTimeout()/2)), l.client.pool
	r.id, _ = pool.begin(nil, nil)
	r.batcher, r.idempotencyKey, r.failsIfTableFull = l.client.writes, r.id.newKey(), true
	_, err = l.client.transact(ctx, r, If(l.key, l.etag), Delete(l.key))
	pool.release(r.id)

	switch {
	case err == nil:
		return true, nil
	case errors.Is(err, ErrConditionFailed):
		return false, errLeaseLost
	}

	mayHaveDeleted := errors.Is(err, ErrOutcomeUnknown)
	owned, err = l.readAndRemove(ctx, deadline)
	if mayHaveDeleted && errors.Is(err, errLeaseLost) {
		return false, nil
	}
	return owned, err
}

// readAndRemove is like remove, but needs neither our ETag nor room in the deduplication table.
func (l *lease) readAndRemove(ctx context.Context, deadline time.Time) (owned bool, err error) {
	it, _, err := l.get(ctx, deadline)
	if err != nil {
		return false, err
	}

	etagMatches := it.ETag == l.etag || l.inDoubt
	if it.ETag == 0 || it.Value != l.value || !etagMatches {
		return false, errLeaseLost
	}

	_, err = l.write(ctx, deadline, Delete(l.key), it.ETag)
	if errors.Is(err, ErrConditionFailed) {
		return true, nil
	}
	return true, err
}

// abandon deletes the key if we may have written it. If that fails, the key is left to expire.
func (l *lease) abandon(ctx context.Context) {
	if l.etag != 0 || l.inDoubt {
		_, _ = l.remove(ctx)
	}
}

// cleanupTimeout returns the time allowed for deleting the key.
func (l *lease) cleanupTimeout() time.Duration { return min(l.client.timeout, 5*time.Second) }

// withGracePeriod returns a context that outlives ctx by cleanupTimeout. A cancelled put can still
// be executed, so we have to wait for its response to know whether there is a key to delete.
func (l *lease) withGracePeriod(ctx context.Context) (context.Context, context.CancelFunc) {
	graceCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		select {
		case <-ctx.Done():
			sleep(graceCtx, l.cleanupTimeout())
			cancel()
		case <-graceCtx.Done():
		}
	}()
	return graceCtx, cancel
}
