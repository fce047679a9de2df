package engine

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/kv"
)

// MaxReadKeys is the maximum number of keys that one Scan or GetMany returns.
const MaxReadKeys = 1000

const (
	defaultPageKeys = 100
	maxPageBytes    = 4 << 20 // keys and values in one page
)

// Range selects keys in byte order.
type Range struct {
	Prefix []byte // the keys begin with Prefix; empty: all keys
	// Start is the first key, whether it exists or not. It must begin with Prefix. If empty, the range
	// starts at the first key with Prefix.
	Start []byte
	Limit int // maximum number of keys, up to MaxReadKeys; defaults to 100
}

// Page is the result of Scan or GetMany. All values come from one state.
type Page struct {
	Items   []Item
	Summary kv.Summary // covers a Scan's whole range, not just this page
	Next    []byte     // Start of the next page of a Scan; nil if this is the last page
	// Index is the log index of the state. Use it as MinIndex for the next page, so that no page
	// shows an older state than the one before.
	Index uint64
}

// Item is a key with its value. The caller must not change the bytes of the value.
type Item struct {
	Key    string
	Value  []byte
	ETag   ETag
	Writes uint64        // writes to the key since it was created
	TTL    time.Duration // as in Value
	Found  bool          // false only after GetMany and Changes: the key does not exist
}

func itemOf(key string, it kv.Item, found bool, now uint64) Item {
	return Item{Key: key, Value: it.Value, ETag: ETag(it.Rev), Writes: it.Writes, TTL: ttlOf(it, now), Found: found}
}

// Scan returns the first keys of a valid range with their values, in byte order. A page has at most
// r.Limit keys and 4 MiB, but at least one key unless the range is empty. The values are not copied,
// because the state machine never changes their bytes.
func (reader Reader) Scan(r Range) Page {
	items := reader.state.Items()
	now := items.Now() + reader.state.SinceLastEntry()
	limit := cmp.Or(r.Limit, defaultPageKeys)
	page := Page{Items: make([]Item, 0, limit), Summary: items.Summarize(r.withoutLimit()), Index: items.Index()}
	next, more := items.Scan(string(r.Prefix), string(r.Start), limit, maxPageBytes, func(key string, it kv.Item) {
		page.Items = append(page.Items, itemOf(key, it, true, now))
	})
	if more {
		page.Next = []byte(next)
	}
	return page
}

// Summarize returns a check that holds until a key in the range changes, and the state's log index.
func (reader Reader) Summarize(r Range) (kv.Check, uint64) {
	c := kv.Check{Range: r.withoutLimit()}
	var index uint64
	c.Summary, index = reader.state.Summarize(c.Range)
	return c, index
}

// withoutLimit returns the range without its limit.
func (r *Range) withoutLimit() kv.Range {
	return kv.Range{Key: string(r.Prefix), IsPrefix: true, Start: string(r.Start)}
}

// Validate returns an error that names the first invalid field.
func (r *Range) Validate() error {
	switch {
	case len(r.Prefix) > MaxKeyBytes:
		return fmt.Errorf("prefix: %w: %d bytes, but keys are limited to %d", ErrTooLarge, len(r.Prefix), MaxKeyBytes)
	case len(r.Start) > MaxKeyBytes:
		return fmt.Errorf("start: %w: %d bytes, but keys are limited to %d", ErrTooLarge, len(r.Start), MaxKeyBytes)
	case len(r.Start) > 0 && !bytes.HasPrefix(r.Start, r.Prefix):
		return fmt.Errorf("start: %w: %q does not start with the prefix %q", ErrBadInput, r.Start, r.Prefix)
	case r.Limit < 0 || r.Limit > MaxReadKeys:
		return fmt.Errorf("limit: %w: %d is not between 1 and %d", ErrBadInput, r.Limit, MaxReadKeys)
	}
	return nil
}

// GetMany reads up to MaxReadKeys keys. The page has an item for each element of keys, in the same
// order. Errors are those of Get.
func (n *Node) GetMany(ctx context.Context, keys [][]byte, o ReadOptions) (Page, error) {
	if err := checkKeys(keys); err != nil {
		return Page{}, err
	}
	if err := n.awaitState(ctx, o); err != nil {
		return Page{}, err
	}
	items := n.state.Items()
	now := items.Now() + n.state.SinceLastEntry()
	page := Page{Items: make([]Item, len(keys)), Index: items.Index()}
	for i, key := range keys {
		it, ok := items.Get(key)
		page.Items[i] = itemOf(string(key), it, ok, now)
	}
	return page, nil
}

func checkKeys(keys [][]byte) error {
	switch {
	case len(keys) == 0:
		return fmt.Errorf("keys: %w: none specified", ErrBadInput)
	case len(keys) > MaxReadKeys:
		return fmt.Errorf("keys: %w: %d keys, at most %d", ErrTooLarge, len(keys), MaxReadKeys)
	}
	for i, key := range keys {
		if err := input.CheckKey(key); err != nil {
			return fmt.Errorf("key number %d: %w", i+1, err)
		}
	}
	return nil
}
