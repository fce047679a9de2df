package client

import (
	"context"
	"iter"
	"net/url"
	"time"
)

// A Range selects keys for [Client.Scan] and [Client.Count]. Keys are compared in byte order, and the
// zero value selects all of them.
type Range struct {
	// Prefix selects only the keys that start with it. Start and End must start with it too, unless they
	// are empty.
	Prefix string
	// Start is the lowest key, even in reverse. It need not exist.
	Start string
	// End is the exclusive upper bound, and must not sort before Start. If empty, there is none.
	End string

	// Reverse makes Scan yield the same keys in descending order.
	Reverse bool
	// KeysOnly makes Scan leave each item's Value empty instead of downloading it.
	KeysOnly bool
}

// bounds returns the query parameters that select r's keys.
func (r Range) bounds() string {
	query := "prefix=" + url.QueryEscape(r.Prefix)
	if r.Start != "" {
		query += "&start=" + url.QueryEscape(r.Start)
	}
	if r.End != "" {
		query += "&end=" + url.QueryEscape(r.End)
	}
	return query
}

// List returns an iterator over all keys with the given prefix, in byte order. It is like
// [Client.Scan] with only a Prefix.
func (c *Client) List(ctx context.Context, prefix string) iter.Seq2[Item, error] {
	return c.Scan(ctx, Range{Prefix: prefix})
}

// Scan returns an iterator over the keys in r. It fetches them in pages of up to 1,000 keys. Each page
// is a consistent snapshot, and the timeout applies to each page separately. Iteration stops after the
// first error.
func (c *Client) Scan(ctx context.Context, r Range) iter.Seq2[Item, error] {
	first := r.bounds()
	if r.Reverse {
		first += "&reverse"
	}
	if r.KeysOnly {
		first += "&keys_only"
	}

	return func(yield func(Item, error) bool) {
		for query := first; query != ""; {
			items, next, err := c.readPage(ctx, query)
			if err != nil {
				yield(Item{}, err)
				return
			}

			for _, it := range items {
				if !yield(it, nil) {
					return
				}
			}
			query = next
		}
	}
}

// readPage returns a page of keys and the query for the next page, which is empty after the last one.
func (c *Client) readPage(ctx context.Context, query string) (items []Item, next string, err error) {
	r := request{path: "/kv?limit=1000&consistency=" + string(c.consistency) + "&" + query}
	p, err := c.fetchPage(ctx, r)
	if err != nil {
		return nil, "", err
	}

	received := time.Now()
	items = make([]Item, len(p.items))
	for i, it := range p.items {
		items[i] = it.expiringItem(received)
	}

	if p.Cursor != "" {
		next = "cursor=" + url.QueryEscape(p.Cursor)
	}
	return items, next, nil
}

// Count returns the number of keys in r, from a consistent snapshot and without reading them. It
// ignores r.Reverse and r.KeysOnly.
func (c *Client) Count(ctx context.Context, r Range) (int, error) {
	var body struct{ Count *int }
	req := request{path: "/kv?count&consistency=" + string(c.consistency) + "&" + r.bounds()}
	if err := c.sendJSON(ctx, req, &body); err != nil {
		return 0, err
	}
	if body.Count == nil {
		return 0, unexpectedResponse("no count")
	}
	return *body.Count, nil
}
