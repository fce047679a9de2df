package engine

import (
	"errors"
	"fmt"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/kv"
)

// Changes is one page of the keys that have been written or removed since a position.
type Changes struct {
	Page              // Next is always nil, and Summary covers the whole prefix
	Since kv.Position // position from which to request the next page
	More  bool        // the client must read more pages before its copy is consistent
}

// Changes returns the first page of changes in r, which must be valid and have no Start, End or
// Reverse. A page is limited to 4 MiB and r.Limit keys (MaxReadKeys by default). The error is
// kv.ErrTooOld or wraps ErrBehind.
func (reader Reader) Changes(r Range, since kv.Position) (Changes, error) {
	return reader.View().Changes(r, since, maxPageBytes)
}

// A View is one state of the keys. It keeps all of them from being freed, so it must not be held for long.
type View struct {
	items kv.Items
	now   uint64 // cluster time
}

// View returns the current state.
func (reader Reader) View() View {
	items := reader.state.Items()
	return View{items, items.Now() + reader.state.SinceLastEntry()}
}

// Changes is like Reader.Changes, but limits the page's keys and values to maxBytes. It cannot fail if since
// is zero.
func (v View) Changes(r Range, since kv.Position, maxBytes int) (Changes, error) {
	items, now := v.items, v.now
	paging := r.paging(MaxReadKeys)
	paging.MaxBytes = maxBytes
	page := Page{Summary: items.Summarize(r.kvRange()), Index: items.Index()}

	next, more, err := items.ChangesPage(string(r.Prefix), since, paging, func(key string, it kv.Item) {
		page.Items = append(page.Items, newItem(key, it, it.Rev != 0, now))
	})
	if errors.Is(err, kv.ErrAhead) {
		err = fmt.Errorf("%w: %w", consensus.ErrBehind, err)
	}
	return Changes{Page: page, Since: next, More: more}, err
}
