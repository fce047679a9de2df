package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

// Percentages of the TTL, measured from when the last renewal was first sent.
const (
	renewAt = 33
	loseAt  = 80
)

// outagePause is how long a blocking call waits before starting over during an outage.
const outagePause = 250 * time.Millisecond

var errReplaced = errors.New("the key expired or another client changed it")

// lease is a key with a TTL that this client writes, renews and deletes: a lock or a registration. Its
// writes are safe to retry. They carry no Idempotency-Key, so they keep working when the deduplication
// table is full.
type lease struct {
	client     *Client
	key, value string
	ttl        time.Duration
	etag       uint64                    // of the last put that was acknowledged
	isInDoubt  bool                      // a later put may have been executed
	renewed    atomic.Pointer[time.Time] // when the last acknowledged put or renewal was first sent
}

func (c *Client) newLease(key, value string, ttl time.Duration) (*lease, error) {
	if ttl < time.Second {
		return nil, fmt.Errorf("ttl of %q is %v: want at least 1s", key, ttl)
	}
	return &lease{client: c, key: key, value: value, ttl: ttl}, nil
}

// timeAt returns the time at which a percentage of the TTL has passed.
func (l *lease) timeAt(percent time.Duration) time.Time {
	return l.renewed.Load().Add(l.ttl / 100 * percent)
}

// request returns a request with the given deadline. Its limits leave time to renew the key at another
// server if the first one hangs.
func (l *lease) request(deadline time.Time) request {
	return request{deadline: deadline, maxSilence: min(l.ttl/6, maxSilence)}
}

// get reads the key. A missing key has the ETag 0.
func (l *lease) get(ctx context.Context, deadline time.Time) (Item, error) {
	return l.client.get(ctx, l.request(deadline), Linearizable, l.key)
}

// firstWriteDeadline returns the deadline for a write that takes the key: at most half of the TTL,
// because a later response would leave no time for a renewal.
func (l *lease) firstWriteDeadline(deadline time.Time) time.Time {
	return time.Now().Add(min(l.ttl/2, time.Until(deadline)))
}

// put writes the key if the conditions hold.
func (l *lease) put(ctx context.Context, deadline time.Time, conditions ...Op) error {
	sent := time.Now()
	r := l.request(l.firstWriteDeadline(deadline))
	results, err := l.client.transact(ctx, r, append(conditions, Put(l.key, l.value, l.ttl))...)
	if err != nil {
		// A retried put fails its condition if the first attempt was executed.
		l.isInDoubt = l.isInDoubt || errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrConditionFailed)
		return err
	}
	l.etag = results[0].ETag
	l.isInDoubt = false
	l.renewed.Store(&sent)
	return nil
}

// adopt takes over the key of a put whose response was lost, and restarts its TTL. Another put would
// change the ETag, and so fail again if its response were lost too.
func (l *lease) adopt(ctx context.Context, deadline time.Time, etag uint64) error {
	l.etag = etag
	return l.touch(ctx, l.firstWriteDeadline(deadline))
}

// touch restarts the TTL, if the key still has this client's ETag. The TTL counts from the first
// attempt, because a response may belong to any of them.
func (l *lease) touch(ctx context.Context, deadline time.Time) error {
	sent := time.Now()
	op := Op{name: "touch", key: l.key, ttl: l.ttl}
	if _, err := l.client.transact(ctx, l.request(deadline), If(l.key, l.etag), op); err != nil {
		return err
	}
	l.renewed.Store(&sent)
	return nil
}

// keep renews the key until ctx is done, and then returns nil. If the key is lost, it returns the reason.
func (l *lease) keep(ctx context.Context) error {
	for sleep(ctx, time.Until(l.timeAt(renewAt))) {
		if err := l.renew(ctx); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}

// renew restarts the TTL. It tries until the key counts as lost, whatever the client's timeout is.
func (l *lease) renew(ctx context.Context) error {
	deadline := l.timeAt(loseAt)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for {
		err := l.touch(ctx, deadline)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, ErrConditionFailed):
			return errReplaced
		case !sleep(ctx, l.request(deadline).maxSilence/pausesPerLimit):
			return fmt.Errorf("the key was not renewed in time: %v", err) // a loss must not match ErrUnavailable
		}
	}
}

// remove deletes the key if it is this client's, and returns errReplaced if it is not. It reads the
// key first, because a repeated deletion cannot tell a lost response from a lost key. If that read
// fails, wasOwn is false.
func (l *lease) remove(ctx context.Context) (wasOwn bool, err error) {
	deadline := time.Now().Add(l.cleanupTime())
	it, err := l.get(ctx, deadline)
	if err != nil {
		return false, err
	}
	hasOwnETag := it.ETag == l.etag || l.isInDoubt
	if it.ETag == 0 || it.Value != l.value || !hasOwnETag {
		return false, errReplaced
	}
	_, err = l.client.transact(ctx, l.request(deadline), If(l.key, it.ETag), Delete(l.key))
	if errors.Is(err, ErrConditionFailed) {
		return true, nil
	}
	return true, err
}

// abandon deletes the key if this client may have written it. After an error, the key expires.
func (l *lease) abandon(ctx context.Context) {
	if l.etag != 0 || l.isInDoubt {
		_, _ = l.remove(ctx)
	}
}

// cleanupTime returns how long the deletion of the key may take.
func (l *lease) cleanupTime() time.Duration { return min(l.client.timeout, 5*time.Second) }

// withCleanupTime returns a context that is cancelled cleanupTime after ctx is. A put that is canceled
// can still be executed, so only its response tells whether there is a key to delete.
func (l *lease) withCleanupTime(ctx context.Context) (context.Context, context.CancelFunc) {
	late, cancel := context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		select {
		case <-ctx.Done():
			sleep(late, l.cleanupTime())
			cancel()
		case <-late.Done():
		}
	}()
	return late, cancel
}
