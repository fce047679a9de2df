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

// A Contender tracks one transaction's conflicts and decides when its lock requests should also ask
// for a hold. The zero value represents a transaction that has not conflicted yet.
type Contender struct {
	conflicts int
	reads     []kv.Range // ranges read by the last run; nil unless the next lock needs a hold
	skip      int        // number of locks to take before requesting another hold
	backoff   int        // most recent initial value of skip
}

// RecordConflict records that txn conflicted. elapsed is how long it took to run and commit.
func (c *Contender) RecordConflict(txn *kv.Txn, elapsed time.Duration) {
	c.conflicts++
	c.reads = nil
	switch {
	case c.conflicts == 1: // a plain lock is usually enough
	case c.skip > 0:
		c.skip--
	case elapsed <= MaxLockDuration: // otherwise the hold would expire before the run finished
		for _, check := range txn.Checks {
			c.reads = append(c.reads, check.Range)
		}
	}
}

// recordHold records that a lock was granted with a hold. We back off exponentially in case holds
// aren't helping.
func (c *Contender) recordHold() {
	c.backoff = max(1, 2*c.backoff)
	c.skip = c.backoff
}

// span is the half-open key range [from, to). If to is empty, there is no upper bound.
type span struct{ from, to string }

func newSpan(r kv.Range) span {
	from, to := r.Bounds()
	return span{from, to}
}

func (s span) endsAfter(key string) bool { return s.to == "" || s.to > key }

// A spanSet is a set of keys, represented as sorted, non-overlapping spans.
type spanSet []span

func newSpanSet(ranges []kv.Range) (merged spanSet) {
	all := make([]span, len(ranges))
	for i, r := range ranges {
		all[i] = newSpan(r)
	}
	slices.SortFunc(all, func(a, b span) int { return strings.Compare(a.from, b.from) })

	for _, s := range all {
		last := len(merged) - 1
		switch {
		case !s.endsAfter(s.from): // empty span
		case last < 0 || !merged[last].endsAfter(s.from):
			merged = append(merged, s)
		case merged[last].to != "" && s.endsAfter(merged[last].to):
			merged[last].to = s.to
		}
	}
	return merged
}

// overlaps reports whether the set contains any key in s.
func (set spanSet) overlaps(s span) bool {
	i := sort.Search(len(set), func(i int) bool { return set[i].endsAfter(s.from) })
	return i < len(set) && s.endsAfter(set[i].from)
}

// modifiedBy reports whether c modifies any key in the set. Touches don't count, and neither do
// non-write commands such as ticks.
func (set spanSet) modifiedBy(c *kv.Command) bool {
	if c.Txn == nil {
		return c.Op.IsWrite() && set.overlaps(newSpan(kv.Range{Key: string(c.Key)}))
	}
	return slices.ContainsFunc(c.Txn.Changes, func(change kv.Change) bool {
		keys := kv.Range{Key: string(change.Key), IsPrefix: change.Kind == kv.ChangeDeletePrefix}
		return change.Kind != kv.ChangeTouch && set.overlaps(newSpan(keys))
	})
}

// A hold blocks writes to a set of keys until its lock is released.
type hold struct {
	token LockToken
	keys  spanSet
	start time.Time
	done  chan struct{}
}

func (h *hold) released() bool {
	select {
	case <-h.done:
		return true
	default:
		return false
	}
}

// maxHolds limits the number of holds, since every write has to be checked against all of them.
const maxHolds = 64

// holdList tracks the leader's holds. A released hold stays in the list for a cooldown period equal
// to its duration. Its keys cannot be held again until then, so writes can proceed at least half of
// the time.
type holdList struct {
	mu   sync.Mutex              // serialises updates to list
	list atomic.Pointer[[]*hold] // copy-on-write, to keep the write path lock-free
}

func (hl *holdList) all() []*hold {
	if list := hl.list.Load(); list != nil {
		return *list
	}
	return nil
}

// acquire starts a hold on keys. It returns nil if keys is empty or overlaps another hold, or if
// the list is full.
func (hl *holdList) acquire(token LockToken, keys spanSet) *hold {
	if len(keys) == 0 {
		return nil
	}

	hl.mu.Lock()
	defer hl.mu.Unlock()

	list := hl.all()
	overlaps := func(other *hold) bool { return slices.ContainsFunc(keys, other.keys.overlaps) }
	if len(list) == maxHolds || slices.ContainsFunc(list, overlaps) {
		return nil
	}

	h := &hold{token: token, keys: keys, start: time.Now(), done: make(chan struct{})}
	list = append(slices.Clone(list), h)
	hl.list.Store(&list)
	return h
}

// release unblocks the writes waiting for h and starts its cooldown.
func (hl *holdList) release(h *hold) {
	close(h.done)
	time.AfterFunc(time.Since(h.start), func() {
		hl.mu.Lock()
		defer hl.mu.Unlock()
		list := slices.DeleteFunc(slices.Clone(hl.all()), func(other *hold) bool { return other == h })
		hl.list.Store(&list)
	})
}

// blocking returns the holds that c must wait for. A transaction that has its own hold never waits,
// since two such transactions could otherwise block each other.
func (hl *holdList) blocking(c *kv.Command, token LockToken) (found []*hold) {
	for _, h := range hl.all() {
		switch {
		case h.released():
		case h.token == token:
			return nil
		case h.keys.modifiedBy(c):
			found = append(found, h)
		}
	}
	return found
}

// await blocks until the existing holds on c's keys are released or ctx is done. It ignores holds
// that start later, so it waits for at most MaxLockDuration.
func (hl *holdList) await(ctx context.Context, c *kv.Command, token LockToken) {
	for _, h := range hl.blocking(c, token) {
		select {
		case <-h.done:
		case <-ctx.Done():
		}
	}
}

// IsHeld reports whether a transaction's hold on this leader would block c.
func (f *Forwarder) IsHeld(c *kv.Command) bool { return len(f.locks.holds.blocking(c, 0)) > 0 }
