package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"os"
	"strings"
	"sync"
	"time"
)

const lockPrefix = "locks/"

// MaxLockValueBytes is the size limit for the value that a lock carries. It is small because all locks
// share the little room that a full cluster keeps for them.
const MaxLockValueBytes = 256

// Lock is a lock held by this client. A background goroutine renews it every third of its TTL until
// Release is called. A Lock represents a single acquisition: to acquire the lock again, or from another
// goroutine, call [Client.Lock] again. Its methods are safe for concurrent use.
//
// A paused process can resume without knowing that it has lost the lock. To guard against this, add
// Check to every write that the lock protects, and pass ETag to external systems.
type Lock struct {
	// ETag is the ETag of the lock's key. It increases with each new holder, so it can be used as a
	// fencing token. Systems that store it must keep all 64 bits.
	ETag uint64

	// Context is cancelled when the lock is released or lost. If it was lost, the cause is ErrLockLost.
	// A lock is lost if its key changes or it goes unrenewed for 80% of the TTL. Time spent with the
	// machine suspended may not count, so after a resume the loss may go unnoticed until the next
	// renewal.
	//
	// A call that Context interrupts fails with context.Canceled, not ErrLockLost. To find out whether
	// the lock was lost, check context.Cause or the result of Release.
	Context context.Context

	lease   *lease
	release func() error
}

// Lock blocks until it acquires the named lock, which is stored under the key locks/NAME. The caller
// must call [Lock.Release]. If the holder dies, the lock expires after ttl, which must be at least a
// second; 10 s suits most uses. Lock requires read and write permission on the key.
//
// The lock is not reentrant, and also excludes other goroutines in the same process. Waiters take turns,
// but not in order of arrival. Each one uses a connection, so if thousands of goroutines may wait for
// the same lock, make them take a local lock first.
//
// Lock keeps retrying through outages. If ctx is done first, it returns the context's error together
// with [ErrLockHeld] or [ErrUnavailable]. ctx applies only to this call and does not limit how long the
// lock is held. If ctx is done while the write that acquires the lock is in flight, Lock spends up to 5
// s (or the client's timeout, if shorter) undoing that write before it returns.
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration) (*Lock, error) {
	return c.LockWithValue(ctx, name, "", ttl)
}

// LockWithValue is like [Client.Lock], but the lock carries a value, such as the caller's address, which
// others can read with [Client.Holder]. The value is limited to [MaxLockValueBytes], and cannot change
// while the lock is held. It does not identify the holder, so callers with the same value still exclude
// each other.
func (c *Client) LockWithValue(ctx context.Context, name, value string, ttl time.Duration) (*Lock, error) {
	return c.lock(ctx, name, value, ttl, (*lease).acquire)
}

// TryLock is like [Client.Lock] but returns [ErrLockHeld] instead of waiting if another client holds
// the lock. It returns [ErrUnavailable] after the client's timeout, or after just 5 s if it cannot even
// read the lock's key.
func (c *Client) TryLock(ctx context.Context, name string, ttl time.Duration) (*Lock, error) {
	return c.TryLockWithValue(ctx, name, "", ttl)
}

// TryLockWithValue is like [Client.TryLock], but the lock carries a value, as with [Client.LockWithValue].
func (c *Client) TryLockWithValue(ctx context.Context, name, value string, ttl time.Duration) (*Lock, error) {
	return c.lock(ctx, name, value, ttl, func(l *lease, ctx, graceCtx context.Context) error {
		_, err := l.tryAcquire(ctx, graceCtx, min(c.timeout, maxProgressLimit), c.timeout)
		return err
	})
}

// lock implements Lock and TryLock. The acquire function must use graceCtx for puts and ctx for all
// other requests; see withGracePeriod.
func (c *Client) lock(
	ctx context.Context, name, value string, ttl time.Duration, acquire func(l *lease, ctx, graceCtx context.Context) error,
) (*Lock, error) {
	if len(value) > MaxLockValueBytes {
		return nil, fmt.Errorf("the lock's value is %d bytes but the limit is %d; store larger data under another key",
			len(value), MaxLockValueBytes)
	}

	// The random part is how a client recognizes its own put after a lost response.
	host, _ := os.Hostname() // purely informational
	stored := fmt.Sprintf("process %d on %s (%s)", os.Getpid(), host, rand.Text())
	if value != "" {
		stored += "\n" + value
	}
	l, err := c.newLease(lockPrefix+name, stored, ttl)
	if err != nil {
		return nil, err
	}

	graceCtx, cancel := l.withGracePeriod(ctx)
	defer cancel()
	err = acquire(l, ctx, graceCtx)
	if err == nil && ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", ErrUnavailable, ctx.Err())
	}
	if err != nil {
		l.abandon(graceCtx)
		return nil, err
	}

	return newLock(context.WithoutCancel(ctx), l), nil
}

// acquire waits until no other client holds the key, then writes it.
func (l *lease) acquire(ctx, graceCtx context.Context) error {
	if l.yieldAfterStreak(ctx, graceCtx) {
		return nil
	}

	lastWarning := time.Now()
	var lastErr error
	var place queuePlace
	for ctx.Err() == nil || lastErr == nil {
		etag, err := l.tryAcquire(ctx, graceCtx, defaultTimeout, defaultTimeout)
		held := errors.Is(err, ErrLockHeld)
		if !held && !errors.Is(err, ErrUnavailable) {
			return err
		}

		// If ctx cut this attempt short, keep the previous error, which is more informative.
		if held || lastErr == nil || ctx.Err() == nil {
			lastErr = err
		}

		if held {
			place.ticket = cmp.Or(place.ticket, etag)
			var acquired bool
			if acquired, err = l.acquireInTurn(ctx, graceCtx, &place); acquired {
				return nil
			}
		}
		if errors.Is(err, ErrUnavailable) {
			logOutage(ctx, &lastWarning, err)
			sleep(ctx, outageBackoff)
		} else if err != nil {
			return err
		}
	}

	if errors.Is(lastErr, ctx.Err()) {
		return lastErr
	}
	return fmt.Errorf("%w: %w", ctx.Err(), lastErr)
}

// tryAcquire writes the key unless another client holds it, in which case it returns the key's ETag
// and ErrLockHeld. The first read must succeed within readTimeout. Once that has shown that the
// cluster is up, the full timeout applies.
func (l *lease) tryAcquire(ctx, graceCtx context.Context, readTimeout, timeout time.Duration) (etag uint64, err error) {
	start := time.Now()
	deadline := start.Add(readTimeout)
	yieldUntil, backoff := start.Add(yieldLimit(ctx, timeout)), yieldBackoff
	triedOverdue := false
	for {
		it, queued, err := l.get(ctx, deadline)
		if err != nil {
			return 0, err
		}

		deadline = start.Add(timeout)
		overdue := !it.Expires.IsZero() && time.Until(it.Expires) <= time.Millisecond // the least that nodes report
		switch {
		case queued && time.Now().Before(yieldUntil): // the lock is being handed over
			sleep(ctx, min(backoff, time.Until(yieldUntil)))
			backoff *= 2
			continue
		case it.ETag == 0:
			err = l.put(graceCtx, deadline, 0)
		case it.Value == l.value: // our put succeeded, but its response was lost
			err = l.adopt(ctx, deadline, it.ETag)
		case overdue && !triedOverdue: // in a burst of expiring keys, it takes a write to remove this one
			triedOverdue = true
			err = l.put(graceCtx, deadline, 0)
		default:
			return it.ETag, fmt.Errorf("%w: %s has the value %.200q", ErrLockHeld, l.key, it.Value)
		}

		canRetry := errors.Is(err, ErrUnavailable) && time.Now().Before(deadline)
		if !canRetry && !errors.Is(err, ErrConditionFailed) {
			return 0, err
		}
	}
}

// newLock returns a Lock for a newly acquired lease and starts renewing it.
func newLock(ctx context.Context, l *lease) *Lock {
	lockCtx, cancel := context.WithCancelCause(ctx)
	lost := func(reason error) error { return fmt.Errorf("%w: %s: %w", ErrLockLost, l.key, reason) }

	streakStart := cmp.Or(l.streakStart, time.Now())

	var renewals sync.WaitGroup
	renewals.Go(func() {
		if reason := l.keepAlive(lockCtx); reason != nil {
			cancel(lost(reason))
		}
	})

	release := func() error {
		// If the process was paused, keepAlive may not have noticed the loss yet.
		overdue := time.Now().After(l.timeAt(lostPercent))
		cancel(nil)
		renewals.Wait()

		owned, err := l.remove(ctx)
		l.client.lastStreak.Store(&streak{key: l.key, etag: l.etag, start: streakStart, end: time.Now()})
		switch {
		case errors.Is(context.Cause(lockCtx), ErrLockLost):
			return context.Cause(lockCtx)
		case errors.Is(err, errLeaseLost) && (overdue || time.Now().Before(l.timeAt(100))):
			return lost(errLeaseLost)
		case errors.Is(err, errLeaseLost):
			// We held the lock when Release was called, but it expired while we were trying to
			// reach the cluster.
			return nil
		case overdue && !owned:
			return lost(errors.New("the key was not renewed in time"))
		case err != nil:
			return fmt.Errorf("%s will remain until it expires: %w", l.key, err)
		}
		return nil
	}

	return &Lock{ETag: l.etag, Context: lockCtx, lease: l, release: sync.OnceValue(release)}
}

// Check returns a condition for [Client.Do] that is met only if this client still holds the lock.
func (l *Lock) Check() Op { return If(l.lease.key, l.lease.etag) }

// Expiry returns the earliest time at which the lock can expire if it is not renewed again. Even after
// the lock is lost, work that finishes by then cannot overlap with the next holder's, unless a client
// deleted the key.
func (l *Lock) Expiry() time.Time { return l.lease.timeAt(100) }

// Release stops renewing the lock and deletes its key, taking at most 5 s or the client's timeout,
// whichever is shorter. It returns [ErrLockLost] if the lock had already been lost. Any other error
// means that the lock was renewed in time but its key has been left to expire. Writes that succeeded
// with [Lock.Check] stand regardless of the error. Subsequent calls return the same result.
func (l *Lock) Release() error { return l.release() }

// Holder returns the named lock's current holder, or [ErrNotFound] if the lock is free. The item's Value
// is the one that the holder passed to [Client.LockWithValue], if any, and its ETag is the holder's
// [Lock.ETag]. A holder that has died is reported until its lock expires.
//
// Holder is always linearizable, and requires only read permission on the lock's key.
func (c *Client) Holder(ctx context.Context, name string) (Item, error) {
	it, err := c.get(ctx, request{}, Linearizable, lockPrefix+name)
	return requireFound(toHolder(it), err)
}

// WatchHolder returns an iterator that yields the named lock's holder like [Client.Holder], first
// immediately and then whenever it changes. While the lock is free, the item's ETag is 0. It skips states
// and handles errors like [Client.Watch].
func (c *Client) WatchHolder(ctx context.Context, name string) iter.Seq2[Item, error] {
	key := lockPrefix + name
	return func(yield func(Item, error) bool) {
		var last *Item
		for items, err := range c.Watch(ctx, key) {
			it := items[key]
			if err == nil && last != nil && it == *last {
				continue // another lock has a name that starts with this one's
			}

			last = &it
			if !yield(toHolder(it), err) {
				return
			}
		}
	}
}

// toHolder removes the first line of a lock's stored value, which leaves the holder's own.
func toHolder(it Item) Item {
	_, it.Value, _ = strings.Cut(it.Value, "\n")
	return it
}
