package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

// Item is a key with its value.
type Item struct {
	Key, Value string
	// ETag is the revision of the value, which grows with each write of the cluster. It is 0 if the key
	// does not exist.
	ETag uint64
}

// wireItem is an item, a failed check or the result of a write, as the HTTP API sends it.
type wireItem struct {
	Key, Value, ETag string
	KeyBytes         []byte `json:"key_base64"`
	ValueBytes       []byte `json:"value_base64"`
	Deleted          json.Number
}

func (w wireItem) item() Item {
	return Item{
		Key:   w.Key + string(w.KeyBytes),
		Value: w.Value + string(w.ValueBytes) + string(w.Deleted),
		ETag:  parseETag(w.ETag),
	}
}

// parseETag returns the number in an ETag, or 0 if it has none. A proxy that compresses responses
// makes ETags weak.
func parseETag(text string) uint64 {
	etag, _ := strconv.ParseUint(strings.Trim(text, `W/"`), 10, 64)
	return etag
}

// page is the response to a read of several keys.
type page struct {
	Items         []wireItem
	Cursor, Since string
	More          bool
}

// Get reads a key. If the key does not exist, the item's ETag is 0, and the error is nil.
func (c *Client) Get(ctx context.Context, key string) (Item, error) {
	return c.get(ctx, key, request{})
}

// get reads a key with the limits in r.
func (c *Client) get(ctx context.Context, key string, r request) (Item, error) {
	r.path = "/kv/get"
	r.body = encode(fields{"keys_base64": [][]byte{[]byte(key)}})
	var p page
	if err := c.call(ctx, r, &p); err != nil {
		return Item{}, err
	}
	if len(p.Items) != 1 {
		return Item{}, unexpected("no item")
	}
	return p.Items[0].item(), nil
}

// Wait blocks until a key has another ETag than etag, and returns the key as Get does. So with the
// ETag 0, it waits until the key exists. It outlasts outages, and ends with an error when ctx ends.
func (c *Client) Wait(ctx context.Context, key string, etag uint64) (Item, error) {
	for {
		it, err := c.waitOnce(ctx, key, etag)
		if outlast(ctx, key, err) {
			continue
		}
		if err != nil || it.ETag != etag {
			return it, err
		}
	}
}

// waitOnce waits for at most maxWait. If nothing has changed, it returns an item with the same ETag.
func (c *Client) waitOnce(ctx context.Context, key string, etag uint64) (Item, error) {
	if key == "" {
		return Item{}, errors.New("the key is empty: a key has at least one byte")
	}
	// Dots and slashes are encoded too, so that no proxy shortens a path with ".." or "//".
	path := "/kv/" + strings.ReplaceAll(url.PathEscape(key), ".", "%2E")
	r := request{path: path + "?raw&wait=" + maxWait.String(), wait: maxWait}
	if etag != 0 {
		r.header = http.Header{"If-None-Match": {fmt.Sprintf(`"%d"`, etag)}}
	}
	resp, err := c.send(ctx, r)
	switch {
	case err != nil && !errors.Is(err, errKeyNotFound):
		return Item{}, err
	case err != nil:
		return Item{Key: key}, nil
	case resp.status == http.StatusNotModified:
		return Item{Key: key, ETag: etag}, nil
	}
	it := Item{Key: key, Value: string(resp.body), ETag: parseETag(resp.header.Get("ETag"))}
	if it.ETag == 0 {
		return Item{}, unexpected("no ETag")
	}
	return it, nil
}

// List returns all keys with a prefix, in byte order. It reads them in pages of up to 1,000 keys,
// each from one state of the cluster. An error is the last element.
func (c *Client) List(ctx context.Context, prefix string) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		query := "prefix=" + url.QueryEscape(prefix)
		for {
			var p page
			err := c.call(ctx, request{path: "/kv?limit=1000&" + query}, &p)
			if err == nil && p.Items == nil {
				err = unexpected("no items")
			}
			if err != nil {
				yield(Item{}, err)
				return
			}
			for _, w := range p.Items {
				if !yield(w.item(), nil) {
					return
				}
			}
			if p.Cursor == "" {
				return
			}
			query = "cursor=" + url.QueryEscape(p.Cursor)
		}
	}
}
