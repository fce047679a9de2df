package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Registration is a key that a background goroutine keeps alive until Release is called. Its methods
// are safe for concurrent use.
type Registration struct {
	lease    *lease // only the background goroutine writes the key, so that a rewrite cannot undo a Set
	release  func() error
	released <-chan struct{}
	wake     chan struct{} // signals that there are updates

	mu      sync.Mutex
	updates []valueUpdate // oldest first
}

// A valueUpdate is a call to Set.
type valueUpdate struct {
	value  string
	result chan error
}

// Register blocks until it has written the key, then keeps it alive in the background. The caller must
// call [Registration.Release]. If the process dies, the key expires after ttl, which must be at least a
// second. If the key is modified, or expires during an outage, it is rewritten. Each process therefore
// needs its own key, and must use [Registration.Set] to change the value.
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
	r := &Registration{lease: l, released: renewCtx.Done(), wake: make(chan struct{}, 1)}
	r.release = sync.OnceValue(func() error {
		stop()
		return <-removed
	})
	go func() { removed <- r.keepRegistered(renewCtx) }()
	return r, nil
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

		// The key is still ours if it has outlasted an outage, or if only the response to our put was lost.
		// Writing it again would wake every watcher.
		if it.ETag != 0 && it.Value == l.value && (it.ETag == l.etag || l.inDoubt) {
			err = l.adopt(ctx, deadline, it.ETag)
		} else {
			err = l.put(graceCtx, deadline, it.ETag)
		}
		if !errors.Is(err, ErrConditionFailed) {
			return err
		}
	}
}

// keepRegistered renews a newly written key, rewrites it whenever it is lost, and carries out the calls
// to Set. It deletes the key when ctx is done.
func (r *Registration) keepRegistered(ctx context.Context) error {
	l := r.lease
	graceCtx, cancel := l.withGracePeriod(ctx)
	defer cancel()

	var lastWarning time.Time
	isLost, due := false, l.timeAt(renewPercent)
	for r.waitForWork(ctx, due) {
		if r.applyUpdates(ctx, graceCtx) {
			isLost, due = false, l.timeAt(renewPercent)
		}
		if ctx.Err() != nil || time.Now().Before(due) {
			continue
		}

		// If the key was lost, writing it again will either restore it or tell us what is wrong.
		if isLost || l.renew(ctx) != nil {
			if err := l.register(ctx, graceCtx); err != nil {
				logOutage(ctx, &lastWarning, fmt.Errorf("register %q: %w", l.key, err))
				isLost, due = true, time.Now().Add(l.ttl/100*renewPercent)
				continue
			}
		}
		isLost, due = false, l.timeAt(renewPercent)
	}

	if _, err := l.remove(graceCtx); err != nil && !errors.Is(err, errLeaseLost) {
		return fmt.Errorf("%s will remain until it expires: %w", l.key, err)
	}
	return nil
}

// waitForWork waits until the given time or a call to Set. It returns false if ctx is done.
func (r *Registration) waitForWork(ctx context.Context, due time.Time) bool {
	select {
	case <-ctx.Done():
	case <-r.wake:
	case <-time.After(time.Until(due)):
	}
	return ctx.Err() == nil
}

// applyUpdates writes the newest pending value that the cluster accepts, which supersedes the older
// ones. It reports whether it wrote one.
func (r *Registration) applyUpdates(ctx, graceCtx context.Context) (written bool) {
	r.mu.Lock()
	updates := r.updates
	r.updates = nil
	r.mu.Unlock()

	for _, u := range slices.Backward(updates) {
		var err error
		if !written {
			err = r.lease.changeValue(ctx, graceCtx, u.value)
			written = err == nil
		}
		if err != nil && ctx.Err() != nil {
			break // Set reports the release
		}
		u.result <- err
	}
	return written
}

// changeValue is like register, but with a new value. If it fails, the lease keeps the old one.
func (l *lease) changeValue(ctx, graceCtx context.Context, value string) error {
	old := l.value
	l.value = value
	err := l.register(ctx, graceCtx)
	if err == nil {
		return nil
	}

	if ctx.Err() != nil && l.inDoubt { // the release will only recognize the old value
		l.abandon(graceCtx)
	}
	l.value = old
	return err
}

// Set changes the key's value, for example to "draining", and returns once it is stored. The key exists
// throughout, and gets the new value whenever it has to be rewritten.
//
// If the cluster rejects the value, Set returns an [Error] and the registration keeps the old one. If
// ctx is done or the client's timeout expires first, Set returns [ErrOutcomeUnknown], and the value is
// written once the cluster recovers. Set fails after Release.
func (r *Registration) Set(ctx context.Context, value string) error {
	errReleased := fmt.Errorf("the registration of %q was released", r.lease.key)
	select {
	case <-r.released:
		return errReleased
	default:
	}

	u := valueUpdate{value: value, result: make(chan error, 1)}
	r.mu.Lock()
	r.updates = append(r.updates, u)
	r.mu.Unlock()
	select {
	case r.wake <- struct{}{}:
	default:
	}

	ctx, cancel := context.WithTimeout(ctx, r.lease.client.timeout)
	defer cancel()
	select {
	case err := <-u.result:
		return err
	case <-r.released:
		return errReleased
	case <-ctx.Done():
		return fmt.Errorf("%w, and %w: %w; %q will get its new value once the cluster recovers",
			ErrUnavailable, ErrOutcomeUnknown, ctx.Err(), r.lease.key)
	}
}

// Release stops renewing the key and deletes it, taking at most 5 s or the client's timeout, whichever
// is shorter. If it returns an error, the key is left to expire. Subsequent calls return the same
// result.
func (r *Registration) Release() error { return r.release() }
