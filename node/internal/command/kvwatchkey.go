package command

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/dengine/dengine/client"
)

// A keyCopy is like a client.Mirror of a single key. A mirror would also download all the keys that start
// with it. The copy is only confirmed by a change or by Sync.
type keyCopy struct {
	db   *client.Client
	key  string
	ctx  context.Context
	stop context.CancelCauseFunc
	wg   sync.WaitGroup

	mu        sync.Mutex
	item      client.Item // its ETag is 0 if the key does not exist
	updates   int
	confirmed time.Time
	changed   chan struct{}
	endWait   func()
}

// followKey blocks until it has read the key, retrying through outages. ctx applies only to this call.
func followKey(ctx context.Context, db *client.Client, key string) (*keyCopy, error) {
	k := &keyCopy{db: db, key: key, changed: make(chan struct{}), endWait: func() {}}
	if err := k.Sync(ctx); err != nil {
		return nil, err
	}

	k.ctx, k.stop = context.WithCancelCause(context.WithoutCancel(ctx))
	k.wg.Go(func() {
		for k.ctx.Err() == nil {
			k.awaitChange()
		}
	})
	return k, nil
}

// awaitChange returns once the copy has changed. If Sync was first, the wait is for an outdated ETag.
func (k *keyCopy) awaitChange() {
	ctx, cancel := context.WithCancel(k.ctx)
	defer cancel()
	k.mu.Lock()
	k.endWait = cancel
	k.mu.Unlock()

	if err := k.update(ctx, true); err != nil && ctx.Err() == nil {
		k.stop(err)
	}
}

// update reads the key, after waiting for a change if wait is set. Two reads that overlap have no order,
// so it starts over if another call updates the copy in the meantime.
func (k *keyCopy) update(ctx context.Context, wait bool) error {
	for called := time.Now(); ; {
		k.mu.Lock()
		etag, updates, confirmed := k.item.ETag, k.updates, k.confirmed
		k.mu.Unlock()
		if !wait {
			if confirmed.After(called) {
				return nil
			}
			etag = math.MaxUint64 // never matches
		}

		start := time.Now()
		item, err := k.db.Wait(ctx, k.key, etag)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		if k.set(item, updates, start) {
			return nil
		}
	}
}

// set stores the result of a read, unless the copy has changed since it had the given number of updates.
func (k *keyCopy) set(item client.Item, updates int, confirmed time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.updates != updates {
		return false
	}

	k.updates++
	k.confirmed = confirmed
	if item.ETag != k.item.ETag {
		k.item = item
		close(k.changed)
		k.changed = make(chan struct{})
		k.endWait()
	}
	return true
}

func (k *keyCopy) Snapshot() client.Snapshot {
	k.mu.Lock()
	defer k.mu.Unlock()

	items := map[string]client.Item{}
	if k.item.ETag != 0 {
		items[k.key] = k.item
	}
	return client.Snapshot{Items: items, Confirmed: k.confirmed, Changed: k.changed}
}

func (k *keyCopy) Confirmed() time.Time           { return k.Snapshot().Confirmed }
func (k *keyCopy) Sync(ctx context.Context) error { return k.update(ctx, false) }
func (k *keyCopy) Done() <-chan struct{}          { return k.ctx.Done() }
func (k *keyCopy) Err() error                     { return context.Cause(k.ctx) }

func (k *keyCopy) Close() {
	k.stop(client.ErrClosed)
	k.wg.Wait()
}
