package client

import (
	"context"
	"errors"
	"iter"
	"net/url"
	"slices"
	"strings"
	"time"
)

// restartPause keeps a watch from reading all keys in a tight loop, if each position is too old.
const restartPause = 100 * time.Millisecond

// Watch returns all keys with a prefix: at once, and after each change. Each time, the map is one
// state of the cluster, but states in between may be skipped. Only changes are transferred.
//
// The map is the same one each time, and is updated between the runs of the loop's body. Do not
// change it, and use [maps.Clone] to keep a state or to pass it to another goroutine.
//
// Watch outlasts outages, and leaves a server that hangs within about 6 s. Its last element is an
// error: the context's when ctx ends, or an [Error] if the cluster refuses the read.
func (c *Client) Watch(ctx context.Context, prefix string) iter.Seq2[map[string]Item, error] {
	return func(yield func(map[string]Item, error) bool) {
		w := watcher{client: c, prefix: prefix, items: map[string]Item{}}
		w.follow(ctx, func(_ []Change, err error) bool { return yield(w.items, err) })
	}
}

// Change is a key that differs from the previous state of a watch.
type Change struct {
	Item
	// Deleted means that the key was deleted or has expired. The item then has only its Key.
	Deleted bool
}

// Changes is [Client.Watch] for a caller that needs to know what has changed. It returns all keys
// with a prefix, and then each time the keys that differ from the previous state, in byte order. The
// slices belong to the caller.
func (c *Client) Changes(ctx context.Context, prefix string) iter.Seq2[[]Change, error] {
	return func(yield func([]Change, error) bool) {
		w := watcher{client: c, prefix: prefix, items: map[string]Item{}}
		w.follow(ctx, yield)
	}
}

// watcher keeps a copy of the keys with a prefix.
type watcher struct {
	client *Client
	prefix string
	items  map[string]Item
	since  string // position of items; empty if all keys must be read
}

// follow yields the changes for the first state and for each one that differs, and finally an error.
func (w *watcher) follow(ctx context.Context, yield func([]Change, error) bool) {
	isFirst := true
	for {
		updates, err := w.readRound(ctx)
		if errors.Is(err, errTooOld) {
			w.since = ""
			sleep(ctx, restartPause)
			continue
		}
		if err != nil {
			w.items = nil
			yield(nil, err)
			return
		}
		changed := w.apply(updates)
		if (isFirst || len(changed) > 0) && !yield(changed, nil) {
			return
		}
		isFirst = false
	}
}

// readRound reads pages until they lead from items to a newer state, and returns their keys.
func (w *watcher) readRound(ctx context.Context) (map[string]Item, error) {
	updates := map[string]Item{}
	if w.since == "" {
		for key := range w.items {
			updates[key] = Item{Key: key} // deleted, unless a page has it
		}
	}
	mayWait := w.since != ""
	for {
		r := request{isEndless: true}
		r.path = "/kv?consistency=linearizable&prefix=" + url.QueryEscape(w.prefix) + "&since=" + url.QueryEscape(w.since)
		if mayWait {
			r.wait = maxWait
			r.path += "&wait=" + maxWait.String()
		}
		var p page
		if err := w.client.call(ctx, r, &p); err != nil {
			return nil, err
		}
		if p.Since == "" {
			return nil, unexpected("no position")
		}
		for _, wire := range p.Items {
			it := wire.item()
			updates[it.Key] = it
		}
		w.since = p.Since
		if !p.More {
			return updates, nil
		}
		mayWait = false
	}
}

// apply updates the copy, and returns the updates that have changed it, in byte order.
func (w *watcher) apply(updates map[string]Item) (changed []Change) {
	for key, it := range updates {
		old, existed := w.items[key]
		switch {
		case it.ETag == 0 && existed:
			delete(w.items, key)
		case it.ETag != 0 && it != old: // after a restore, the same ETag can have another value
			w.items[key] = it
		default:
			continue
		}
		changed = append(changed, Change{Item: it, Deleted: it.ETag == 0})
	}
	slices.SortFunc(changed, func(a, b Change) int { return strings.Compare(a.Key, b.Key) })
	return changed
}
