package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Registration is a key that a goroutine keeps present, until Release.
type Registration struct {
	release func() error
}

// Register blocks until it has written a key, and then keeps the key present in the background. The
// caller must call [Registration.Release]. If the process dies, the key expires after ttl, which is at
// least a second. If the key expires during an outage, or is changed, it is written again. So each
// process needs a key of its own: two processes would keep replacing each other's value.
//
// Register outlasts outages. It returns an error if ctx ends first, or if the cluster refuses the key:
// it needs the rights to read and to write the key. ctx limits only this call, and not the time for
// which the key is kept. If ctx ends during the write, Register undoes that write first, for at most
// 5 s or the client's timeout.
func (c *Client) Register(ctx context.Context, key, value string, ttl time.Duration) (*Registration, error) {
	l, err := c.newLease(key, value, ttl)
	if err != nil {
		return nil, err
	}
	// Without the right to read, the put would succeed, and each renewal fail.
	if _, err := c.get(ctx, request{isEndless: true}, Linearizable, key); err != nil {
		return nil, err
	}
	late, cancel := l.withCleanupTime(ctx)
	defer cancel()
	if err := l.register(ctx, late); err != nil {
		l.abandon(late)
		return nil, err
	}
	kept, stop := context.WithCancel(context.WithoutCancel(ctx))
	removed := make(chan error, 1)
	go func() { removed <- l.keepRegistered(kept) }()
	return &Registration{release: sync.OnceValue(func() error {
		stop()
		return <-removed
	})}, nil
}

// register writes the key, and outlasts outages until ctx ends. Its puts end with late.
func (l *lease) register(ctx, late context.Context) error {
	warned := time.Now()
	for ctx.Err() == nil {
		err := l.put(late, time.Now().Add(defaultTimeout))
		if ctx.Err() == nil && !errors.Is(err, ErrUnavailable) {
			return err
		}
		warn(ctx, &warned, err)
		sleep(ctx, outagePause)
	}
	return ctx.Err()
}

// keepRegistered keeps a key that was just written present until ctx ends, and then deletes it.
func (l *lease) keepRegistered(ctx context.Context) error {
	late, cancel := l.withCleanupTime(ctx)
	defer cancel()
	var warned time.Time
	for l.keep(ctx) != nil { // the next put repairs a loss, or finds its cause
		for err := l.register(ctx, late); err != nil && ctx.Err() == nil; err = l.register(ctx, late) {
			warn(ctx, &warned, fmt.Errorf("register %q: %w", l.key, err))
			sleep(ctx, l.ttl/100*renewAt)
		}
	}
	if _, err := l.remove(late); err != nil && !errors.Is(err, errReplaced) {
		return fmt.Errorf("%s will remain until it expires: %w", l.key, err)
	}
	return nil
}

// Release ends the renewals and deletes the key, within 5 s or the client's timeout. After an error, the
// key will expire. Further calls return the same result.
func (r *Registration) Release() error { return r.release() }
