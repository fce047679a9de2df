package engine

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/kv"
)

// Changes is a page of the keys that were written or removed after a position.
type Changes struct {
	Page              // its Next is nil, and its Summary covers the whole prefix
	Since kv.Position // where the next page continues
	More  bool        // the client's copy is not consistent until it has read more pages
}

// Changes returns the first changes in a valid range without a Start. A page has at most r.Limit
// keys, by default MaxReadKeys, and 4 MiB. The error is kv.ErrTooOld, or wraps ErrBehind.
func (reader Reader) Changes(r Range, since kv.Position) (Changes, error) {
	items := reader.state.Items()
	now := items.Now() + reader.state.SinceLastEntry()
	page := Page{Summary: items.Summarize(r.withoutLimit()), Index: items.Index()}
	limit := cmp.Or(r.Limit, MaxReadKeys)
	next, more, err := items.ChangesPage(string(r.Prefix), since, limit, maxPageBytes, func(key string, it kv.Item) {
		page.Items = append(page.Items, itemOf(key, it, it.Rev != 0, now))
	})
	if errors.Is(err, kv.ErrAhead) {
		err = fmt.Errorf("%w: %w", consensus.ErrBehind, err)
	}
	return Changes{Page: page, Since: next, More: more}, err
}
