package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

// These percentages of the TTL count from the moment at which the last renewal was first sent.
const (
	renewAt = 33
	loseAt  = 80
)

// cleanupTime is how long a call may go on after its context has ended, to leave no key behind.
const cleanupTime = 5 * time.Second

var errReplaced = errors.New("the key has expired, or another client has changed it")

// lease is a key with a TTL that this client writes, renews and deletes: a lock or a registration.
// Its writes do no harm if they are repeated. They have no Idempotency-Key, so that they go on when
// the cluster has no room for more of those.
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

// request returns limits with which a server that hangs leaves time to renew the key at another.
func (l *lease) request() request {
	return request{silence: min(l.ttl/6, silenceLimit)}
}

// put writes the key if the conditions hold. It gives up at half of the TTL, because a later
// response would leave no time for a renewal.
func (l *lease) put(ctx context.Context, conditions ...Op) error {
	sent := time.Now()
	ctx, cancel := context.WithTimeout(ctx, l.ttl/2)
	defer cancel()
	results, err := l.client.transact(ctx, l.request(), append(conditions, Put(l.key, l.value, l.ttl))...)
	if err != nil {
		// A repeated put fails its condition if the first one was executed.
		l.isInDoubt = l.isInDoubt || errors.Is(err, ErrUnavailable) || errors.Is(err, ErrConditionFailed)
		return err
	}
	l.etag = results[0].ETag
	l.isInDoubt = false
	l.renewed.Store(&sent)
	return nil
}

// adopt takes over the key of a put whose response was lost, and restarts its TTL. Another put would
// change the ETag, and so fail again if its response were lost too.
func (l *lease) adopt(ctx context.Context, etag uint64) error {
	l.etag = etag
	ctx, cancel := context.WithTimeout(ctx, l.ttl/2)
	defer cancel()
	return l.touch(ctx)
}

// touch restarts the TTL, if the key still has this client's ETag. The TTL counts from the first
// attempt, because a response may belong to any of them.
func (l *lease) touch(ctx context.Context) error {
	sent := time.Now()
	op := Op{key: l.key, fields: fields{"touch_base64": []byte(l.key), "ttl": l.ttl.String()}}
	if _, err := l.client.transact(ctx, l.request(), If(l.key, l.etag), op); err != nil {
		return err
	}
	l.renewed.Store(&sent)
	return nil
}

// keep renews the key until ctx ends, and then returns nil. If the key is lost, it returns the reason.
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
	ctx, cancel := context.WithDeadline(ctx, l.timeAt(loseAt))
	defer cancel()
	for {
		err := l.touch(ctx)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, ErrConditionFailed):
			return errReplaced
		case !sleep(ctx, l.request().silence/pausesPerLimit):
			return fmt.Errorf("the key was not renewed in time: %v", err) // a loss is no ErrUnavailable
		}
	}
}

// remove deletes the key if it is this client's, and returns errReplaced if it is not. It reads the
// key first, because a repeated deletion cannot tell a lost response from a lost key. If that read
// fails, wasOwn is false.
func (l *lease) remove(ctx context.Context) (wasOwn bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, cleanupTime)
	defer cancel()
	r := request{silence: min(l.request().silence, cleanupTime/3)}
	it, err := l.client.get(ctx, l.key, r)
	if err != nil {
		return false, err
	}
	hasOwnETag := it.ETag == l.etag || l.isInDoubt
	if it.ETag == 0 || it.Value != l.value || !hasOwnETag {
		return false, errReplaced
	}
	_, err = l.client.transact(ctx, r, If(l.key, it.ETag), Delete(l.key))
	if errors.Is(err, ErrConditionFailed) {
		return true, nil
	}
	return true, err
}

// withCleanupTime returns a context that ends cleanupTime after ctx. A put that is canceled can still
// be executed, so only its response tells whether there is a key to delete.
func withCleanupTime(ctx context.Context) (context.Context, context.CancelFunc) {
	late, cancel := context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		select {
		case <-ctx.Done():
			sleep(late, cleanupTime)
			cancel()
		case <-late.Done():
		}
	}()
	return late, cancel
}

// Register keeps a key present until ctx ends, and then deletes it and returns nil. If the process
// dies, the key expires after ttl, which is at least a second. Register outlasts outages, and writes
// the key again if it has expired or was changed. It returns an error if the cluster refuses the key.
//
// Register needs the rights to read and to write the key. It returns at most 5 s after ctx ends.
func (c *Client) Register(ctx context.Context, key, value string, ttl time.Duration) error {
	l, err := c.newLease(key, value, ttl)
	if err != nil {
		return err
	}
	late, cancel := withCleanupTime(ctx)
	defer cancel()
	// Without the right to read, the put would succeed, and each renewal fail.
	if _, err := c.get(ctx, key, l.request()); err != nil && !errors.Is(err, ErrUnavailable) {
		return err
	}
	for ctx.Err() == nil {
		err := l.put(late)
		if err == nil {
			_ = l.keep(ctx) // the next put repairs a loss, or finds its cause
		} else if !outlast(ctx, key, err) && ctx.Err() == nil {
			return err
		}
	}
	if l.etag != 0 || l.isInDoubt {
		_, _ = l.remove(late) // otherwise the key expires
	}
	return nil
}
