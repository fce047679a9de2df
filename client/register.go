package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Registration is a key that a background goroutine keeps alive until Release is called.
type Registration struct {
	release func() error
}

// Register blocks until it has written the key, then keeps it alive in the background. The caller must
// call [Registration.Release]. If the process dies, the key expires after ttl, which must be at least a
// second. If the key is modified, or expires during an outage, it is rewritten. Each process therefore
// needs its own key; two processes sharing one would keep overwriting each other's value.
//
// Register keeps retrying through outages. It returns an error if ctx is done first or the cluster
// rejects the key. It requires read and write permission on the key. ctx applies only to this call and
// does not limit how long the key is kept alive. If ctx is done while the write is in flight, Register
// spends up to 5 s (or the client's timeout, if shorter) undoing that write before it returns.
func (c *Client) Register(ctx context.Context, key, value string, ttl time.Duration) (*Registration, error) {
	l, err := c.newLease(key, value, ttl)
	if err != nil {
		return nil, err
	}

	graceCtx, cancel := l.withGracePeriod(ctx)
	defer cancel()
	if err := l.register(ctx, graceCtx); err != nil {
		l.abandon(graceCtx)
		return nil, err
	}

	renewCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	removed := make(chan error, 1)
	go func() { removed <- l.keepRegistered(renewCtx) }()
	return &Registration{release: sync.OnceValue(func() error {
		stop()
		return <-removed
	})}, nil
}

// register writes the key, retrying through outages until ctx is done. The puts themselves use
// graceCtx; see withGracePeriod.
func (l *lease) register(ctx, graceCtx context.Context) error {
	lastWarning := time.Now()
	for ctx.Err() == nil {
		err := l.replace(ctx, graceCtx, time.Now().Add(defaultTimeout))
		if ctx.Err() == nil && !errors.Is(err, ErrUnavailable) {
			return err
		}
		logOutage(ctx, &lastWarning, err)
		sleep(ctx, outageBackoff)
	}
	return ctx.Err()
}

// replace writes the key, whatever its current value.
func (l *lease) replace(ctx, graceCtx context.Context, deadline time.Time) error {
	for {
		it, _, err := l.get(ctx, deadline)
		if err != nil {
			return err
		}

		if l.inDoubt && it.ETag != 0 && it.Value == l.value { // the response to our put was lost
			err = l.adopt(ctx, deadline, it.ETag)
		} else {
			err = l.put(graceCtx, deadline, it.ETag)
		}
		if !errors.Is(err, ErrConditionFailed) {
			return err
		}
	}
}

// keepRegistered renews a newly written key and rewrites it whenever it is lost. It deletes the key
// when ctx is done.
func (l *lease) keepRegistered(ctx context.Context) error {
	graceCtx, cancel := l.withGracePeriod(ctx)
	defer cancel()

	var lastWarning time.Time
	for l.keepAlive(ctx) != nil {
		// The key was lost. Writing it again will either restore it or tell us what is wrong.
		for err := l.register(ctx, graceCtx); err != nil && ctx.Err() == nil; err = l.register(ctx, graceCtx) {
			logOutage(ctx, &lastWarning, fmt.Errorf("register %q: %w", l.key, err))
			sleep(ctx, l.ttl/100*renewPercent)
		}
	}

	if _, err := l.remove(graceCtx); err != nil && !errors.Is(err, errLeaseLost) {
		return fmt.Errorf("%s will remain until it expires: %w", l.key, err)
	}
	return nil
}

// Release stops renewing the key and deletes it, taking at most 5 s or the client's timeout, whichever
// is shorter. If it returns an error, the key is left to expire. Subsequent calls return the same
// result.
func (r *Registration) Release() error { return r.release() }
