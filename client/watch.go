package client

import (
	"context"
	"iter"
	"sync/atomic"
	"time"
)

// quickTurn is the longest that the body of a watch's loop can run without having had time to write
// through another process.
const quickTurn = 250 * time.Microsecond

// writeSteps counts the starts and the ends of this process's writes, through all of its clients.
var writeSteps atomic.Uint64

// Watch returns an iterator that yields all keys with the given prefix, first immediately and then
// after each change. Each map is a consistent snapshot, but intermediate states may be skipped. Only
// the changes are sent over the network.
//
// States don't queue up behind a slow loop, which gets the newest one next. That state includes the
// writes that the loop's body has made. To read the keys from other goroutines, or to know how current
// they are, use [Client.Mirror].
//
// The same map is yielded every time and is updated in place between iterations. Do not modify it. Use
// [maps.Clone] to keep a snapshot or pass one to another goroutine.
//
// Watch keeps retrying through outages, and switches away from a hung server within about 6 s. It logs
// a warning if the keys change faster than it can read them. The last element it yields is an error:
// the context's error when ctx is done, or an [Error] if the cluster rejects the read.
func (c *Client) Watch(ctx context.Context, prefix string) iter.Seq2[map[string]Item, error] {
	return func(yield func(map[string]Item, error) bool) {
		items := map[string]Item{}
		if err := c.watch(ctx, prefix, items, func([]Change) bool { return yield(items, nil) }); err != nil {
			yield(nil, err)
		}
	}
}

// Change describes a key that has changed since a watch's previous state.
type Change struct {
	Item
	// Deleted is true if the key was deleted or expired, in which case only Key is set.
	Deleted bool
}

// Changes is like [Client.Watch] but reports which keys changed. It first yields all keys with the
// prefix, and from then on only those that differ from the previous state, in byte order. The caller
// may keep or modify the slices.
func (c *Client) Changes(ctx context.Context, prefix string) iter.Seq2[[]Change, error] {
	return func(yield func([]Change, error) bool) {
		if err := c.watch(ctx, prefix, map[string]Item{}, func(changes []Change) bool { return yield(changes, nil) }); err != nil {
			yield(nil, err)
		}
	}
}

// watch keeps items up to date, and calls body with the initial keys and then with each non-empty set
// of changes. It returns nil when body returns false.
func (c *Client) watch(ctx context.Context, prefix string, items map[string]Item, body func([]Change) bool) error {
	f := feed{client: c, prefix: prefix}
	first := true
	return f.run(ctx, "", func(r round) bool {
		changes := r.changesTo(items)
		if len(changes) == 0 && !first {
			return true
		}
		first = false
		applyChanges(items, changes)

		start, steps := time.Now(), writeSteps.Load()
		more := body(changes)
		if took := time.Since(start); took > quickTurn || writeSteps.Load()-steps >= 2 {
			f.skipOlderStates(took)
		}
		return more
	})
}
