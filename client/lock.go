package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"sync"
	"time"
)

// Lock is a lock that this client has taken. A goroutine renews it after each third of its TTL,
// until Release.
//
// A process that is paused can go on after it has lost its lock. So add Check to each write that
// the lock guards, and pass ETag to other systems.
type Lock struct {
	// ETag is that of the lock's key. It grows with each holder, so it is a fencing token.
	ETag uint64
	// Context ends with Release, or when the lock is lost: its cause is then ErrLockLost. A lock is
	// lost if its key has changed, or was not renewed for 80 % of the TTL.
	Context context.Context

	lease   *lease
	release func() error
}

// Lock takes the lock with a name, which is the key locks/NAME. If the holder dies, the lock expires
// after ttl, which is at least a second. The caller must call Release. Lock needs the rights to read
// and to write the key.
//
// If another client holds the lock, Lock waits for at most wait, and then returns
// [ErrConditionFailed]. Waiting clients have no order. Lock outlasts outages for as long as it waits.
//
// ctx limits only this call, and not the time for which the lock is held. If ctx ends during the
// write that takes the lock, Lock needs up to 5 s more to undo it.
func (c *Client) Lock(ctx context.Context, name string, ttl, wait time.Duration) (*Lock, error) {
	host, _ := os.Hostname() // only for people that read the key
	holder := fmt.Sprintf("process %d on %s (%s)", os.Getpid(), host, rand.Text())
	l, err := c.newLease("locks/"+name, holder, ttl)
	if err != nil {
		return nil, err
	}
	late, cancel := withCleanupTime(ctx)
	defer cancel()
	err = l.acquire(ctx, late, wait)
	if err == nil {
		err = ctx.Err()
	}
	if err == nil {
		return hold(context.WithoutCancel(ctx), l), nil
	}
	if l.etag != 0 || l.isInDoubt {
		_, _ = l.remove(late) // otherwise the key expires
	}
	return nil, err
}

// acquire writes the key once no other client has it. Its puts end with late, and all else with ctx.
func (l *lease) acquire(ctx, late context.Context, wait time.Duration) error {
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	var firstFailure time.Time // of the writes, which give up sooner than other requests
	for {
		it, err := l.client.Get(ctx, l.key)
		if outlast(waiting, l.key, err) {
			continue
		}
		if err != nil {
			return err
		}
		// The key has this client's value if the response to a put was lost.
		if it.ETag != 0 && it.Value != l.value {
			firstFailure = time.Time{}
			if waiting.Err() != nil {
				message := fmt.Sprintf("another client holds %s: %.200q", l.key, it.Value)
				return Error{Status: http.StatusPreconditionFailed, Code: "precondition_failed", Message: message}
			}
			if _, err := l.client.Wait(waiting, l.key, it.ETag); err != nil && waiting.Err() == nil {
				return err
			}
			continue
		}
		if it.ETag == 0 {
			err = l.put(late, If(l.key, 0))
		} else {
			err = l.adopt(ctx, it.ETag)
		}
		if errors.Is(err, ErrConditionFailed) || outlast(waiting, l.key, err) {
			continue
		}
		if !errors.Is(err, ErrUnavailable) {
			return err
		}
		if firstFailure.IsZero() {
			firstFailure = time.Now()
		}
		if time.Since(firstFailure) > l.client.timeout-l.ttl/2 {
			return err
		}
	}
}

// hold starts to renew a lock that was just taken.
func hold(ctx context.Context, l *lease) *Lock {
	held, end := context.WithCancelCause(ctx)
	lost := func(reason error) error { return fmt.Errorf("%w: %s: %w", ErrLockLost, l.key, reason) }
	var renewals sync.WaitGroup
	renewals.Go(func() {
		if reason := l.keep(held); reason != nil {
			end(lost(reason))
		}
	})
	release := func() error {
		isOverdue := time.Now().After(l.timeAt(loseAt)) // after a pause, keep may not have run yet
		end(nil)
		renewals.Wait()
		wasOwn, err := l.remove(ctx)
		switch {
		case errors.Is(context.Cause(held), ErrLockLost):
			return context.Cause(held)
		case errors.Is(err, errReplaced) && (isOverdue || time.Now().Before(l.timeAt(100))):
			return lost(errReplaced)
		case errors.Is(err, errReplaced): // it has expired during an outage that began with this call
			return nil
		case isOverdue && !wasOwn:
			return lost(errors.New("the key was not renewed in time"))
		case err != nil:
			return fmt.Errorf("%s stays until it expires: %w", l.key, err)
		}
		return nil
	}
	return &Lock{ETag: l.etag, Context: held, lease: l, release: sync.OnceValue(release)}
}

// Check returns the condition for [Client.Do] that this client still holds the lock.
func (l *Lock) Check() Op { return If(l.lease.key, l.lease.etag) }

// Expiry returns the earliest time at which the lock can expire, unless it is renewed again. After a
// loss, work that has ended by then does not overlap with that of the next holder, unless a client has
// deleted the key.
func (l *Lock) Expiry() time.Time { return l.lease.timeAt(100) }

// Release ends the renewals and deletes the key, within 5 s. It returns [ErrLockLost] if the lock was
// lost before. After any other error, the lock was renewed in time, and its key will expire. Further
// calls return the same result.
func (l *Lock) Release() error { return l.release() }
