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

// resyncDelay keeps a watch from rereading all keys in a tight loop if it keeps getting too_old
// errors.
const resyncDelay = 100 * time.Millisecond

// Watch returns an iterator that yields all keys with the given prefix, first immediately and then
// after each change. Each map is a consistent snapshot, but intermediate states may be skipped. Only
// the changes are sent over the network.
//
// The same map is yielded every time and is updated in place between iterations. Do not modify it. Use
// [maps.Clone] to keep a snapshot or pass one to another goroutine.
//
// Watch keeps retrying through outages, and switches away from a hung server within about 6 s. The last
// element it yields is an error: the context's error when ctx is done, or an [Error] if the cluster
// rejects the read.
func (c *Client) Watch(ctx context.Context, prefix string) iter.Seq2[map[string]Item, error] {
	return func(yield func(map[string]Item, error) bool) {
		w := watcher{client: c, prefix: prefix, items: map[string]Item{}}
		w.run(ctx, func(_ []Change, err error) bool { return yield(w.items, err) })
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
		w := watcher{client: c, prefix: prefix, items: map[string]Item{}}
		w.run(ctx, yield)
	}
}

// A watcher maintains a local copy of the keys under a prefix.
type watcher struct {
	client *Client
	prefix string
	items  map[string]Item
	since  string // position to resume from; if empty, all keys are read
}

// run yields the initial keys and then each non-empty set of changes. It returns after yielding an
// error or when yield returns false.
func (w *watcher) run(ctx context.Context, yield func([]Change, error) bool) {
	first := true
	for {
		updates, err := w.fetchUpdates(ctx)
		if errors.Is(err, errTooOld) {
			w.since = ""
			sleep(ctx, resyncDelay)
			continue
		}
		if err != nil {
			w.items = nil
			yield(nil, err)
			return
		}

		changed := w.apply(updates)
		if (first || len(changed) > 0) && !yield(changed, nil) {
			return
		}
		first = false
	}
}

// fetchUpdates reads pages until it reaches a consistent state, and returns the updates to apply to
// w.items. Deleted keys have an ETag of 0.
func (w *watcher) fetchUpdates(ctx context.Context) (map[string]Item, error) {
	updates := map[string]Item{}
	if w.since == "" {
		for key := range w.items {
			updates[key] = Item{Key: key} // assume deleted unless it appears in a page
		}
	}

	longPoll := w.since != ""
	for {
		r := request{retryForever: true}
		r.path = "/kv?consistency=linearizable&prefix=" + url.QueryEscape(w.prefix) + "&since=" + url.QueryEscape(w.since)
		if longPoll {
			r.wait = pollWait
			r.path += "&wait=" + pollWait.String()
		}

		p, err := w.client.fetchPage(ctx, r)
		if err != nil {
			return nil, err
		}
		if p.Since == "" {
			return nil, unexpectedResponse("no position")
		}

		for _, it := range p.items {
			updates[it.Key] = it.item()
		}
		w.since = p.Since
		if !p.More {
			return updates, nil
		}
		longPoll = false
	}
}

// apply applies updates to the local copy and returns those that changed it, sorted by key.
func (w *watcher) apply(updates map[string]Item) (changed []Change) {
	for key, it := range updates {
		old, existed := w.items[key]
		switch {
		case it.ETag == 0 && existed:
			delete(w.items, key)
		case it.ETag != 0 && it != old: // compare values too, since a restore can reuse an ETag
			w.items[key] = it
		default:
			continue
		}
		changed = append(changed, Change{Item: it, Deleted: it.ETag == 0})
	}

	slices.SortFunc(changed, func(a, b Change) int { return strings.Compare(a.Key, b.Key) })
	return changed
}
