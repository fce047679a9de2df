package forward

import (
	"context"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
)

// Contender is one transaction across its conflicts. It decides which of the transaction's lock
// requests also ask for a hold. The zero value is a transaction without conflicts.
type Contender struct {
	conflicts int
	reads     []kv.Range // of the last run, if the next lock asks for a hold
	skip      int        // how many more locks go without a hold
	gap       int        // the last value that skip was set to
}

// NoteConflict records a run that has ended with a conflict, and how long the run took with its commit.
func (c *Contender) NoteConflict(txn *kv.Txn, took time.Duration) {
	c.conflicts++
	c.reads = nil
	switch {
	case c.conflicts == 1: // a lock alone usually helps
	case c.skip > 0:
		c.skip--
	case took <= maxLockDuration: // a longer run would outlast its hold
		for _, check := range txn.Checks {
			c.reads = append(c.reads, check.Range)
		}
	}
}

// noteHold records that a lock came with a hold. If holds do not help, they are requested less and less
// often.
func (c *Contender) noteHold() {
	c.gap = max(1, 2*c.gap)
	c.skip = c.gap
}

// span is the half-open key range [from, to). If to is empty, there is no upper bound.
type span struct{ from, to string }

func spanOf(r kv.Range) span {
	from, to := r.Bounds()
	return span{from, to}
}

func (s span) endsAfter(key string) bool { return s.to == "" || s.to > key }

// spans is a set of keys: spans in their order, of which no two overlap.
type spans []span

func spansOf(ranges []kv.Range) (merged spans) {
	all := make([]span, len(ranges))
	for i, r := range ranges {
		all[i] = spanOf(r)
	}
	slices.SortFunc(all, func(a, b span) int { return strings.Compare(a.from, b.from) })
	for _, s := range all {
		last := len(merged) - 1
		switch {
		case !s.endsAfter(s.from): // it has no keys
		case last < 0 || !merged[last].endsAfter(s.from):
			merged = append(merged, s)
		case merged[last].to != "" && s.endsAfter(merged[last].to):
			merged[last].to = s.to
		}
	}
	return merged
}

// overlaps reports whether the set has a key of a span.
func (set spans) overlaps(s span) bool {
	i := sort.Search(len(set), func(i int) bool { return set[i].endsAfter(s.from) })
	return i < len(set) && s.endsAfter(set[i].from)
}

// isWrittenBy reports whether a command changes a key of the set. A touch changes none, and neither does
// a command that is not a write, such as a tick.
func (set spans) isWrittenBy(c *kv.Command) bool {
	if c.Txn == nil {
		return c.Op.IsWrite() && set.overlaps(spanOf(kv.Range{Key: string(c.Key)}))
	}
	return slices.ContainsFunc(c.Txn.Changes, func(change kv.Change) bool {
		keys := kv.Range{Key: string(change.Key), IsPrefix: change.Kind == kv.ChangeDeletePrefix}
		return change.Kind != kv.ChangeTouch && set.overlaps(spanOf(keys))
	})
}

// hold makes writes into some keys wait until a lock has ended.
type hold struct {
	token LockToken
	keys  spans
	began time.Time
	ended chan struct{}
}

func (h *hold) hasEnded() bool {
	select {
	case <-h.ended:
		return true
	default:
		return false
	}
}

// maxHolds limits the holds that each write is compared with.
const maxHolds = 64

// holds has the leader's holds. A hold that has ended stays in the list for the same length of time as
// it lasted. Its keys cannot be held again during that time, so writes run at least half of the time.
type holds struct {
	mu   sync.Mutex              // orders the changes of list
	list atomic.Pointer[[]*hold] // replaced on each change, so that writes need no lock
}

func (hs *holds) all() []*hold {
	if list := hs.list.Load(); list != nil {
		return *list
	}
	return nil
}

// begin starts a hold, or returns nil if there are no keys, or if another hold has one of them.
func (hs *holds) begin(token LockToken, keys spans) *hold {
	if len(keys) == 0 {
		return nil
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	list := hs.all()
	overlaps := func(other *hold) bool { return slices.ContainsFunc(keys, other.keys.overlaps) }
	if len(list) == maxHolds || slices.ContainsFunc(list, overlaps) {
		return nil
	}
	h := &hold{token: token, keys: keys, began: time.Now(), ended: make(chan struct{})}
	list = append(slices.Clone(list), h)
	hs.list.Store(&list)
	return h
}

// end lets the writes that wait for a hold continue.
func (hs *holds) end(h *hold) {
	close(h.ended)
	time.AfterFunc(time.Since(h.began), func() {
		hs.mu.Lock()
		defer hs.mu.Unlock()
		list := slices.DeleteFunc(slices.Clone(hs.all()), func(other *hold) bool { return other == h })
		hs.list.Store(&list)
	})
}

// delaying returns the holds for which a write must wait. A transaction with a hold of its own waits
// for none, or two of them could wait for each other.
func (hs *holds) delaying(c *kv.Command, token LockToken) (found []*hold) {
	for _, h := range hs.all() {
		switch {
		case h.hasEnded():
		case h.token == token:
			return nil
		case h.keys.isWrittenBy(c):
			found = append(found, h)
		}
	}
	return found
}

// await blocks until the present holds on a write's keys are released, or ctx is done. It ignores holds that
// begin later, so it takes at most maxLockDuration.
func (hs *holds) await(ctx context.Context, c *kv.Command, token LockToken) {
	for _, h := range hs.delaying(c, token) {
		select {
		case <-h.ended:
		case <-ctx.Done():
		}
	}
}

// IsHeld reports whether Commit would make a write wait at this leader, for a transaction's hold.
func (f *Forwarder) IsHeld(c *kv.Command) bool { return len(f.locks.holds.delaying(c, 0)) > 0 }
