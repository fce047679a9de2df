package client

import (
	"context"
	"errors"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"time"
)

const (
	// resyncDelay keeps a feed from rereading all keys in a tight loop if it keeps getting too_old
	// errors.
	resyncDelay = 100 * time.Millisecond

	// maxPolledRound is how long a feed polls for the pages of one round before it asks for a stream,
	// which sends them all from one state.
	maxPolledRound = time.Second

	// maxStreamedValues is the size of a round's values from which a poll in the binary form costs less
	// than events in JSON, provided that the round has fewer keys than fit in one polled page.
	maxStreamedValues = 16 << 10
	maxPolledKeys     = 1000

	// calmRounds is how many small rounds in a row, each with a quick turn, bring a feed back to a stream
	// that it had to leave. A pause does not, or each burst of changes would cost a connection.
	calmRounds = 8
)

// A round takes a copy of a prefix from one consistent state to the next.
type round struct {
	updates []Change // in the order received, so a later one overrides an earlier one
	reset   bool     // the updates apply to an empty copy

	position  string    // where the next round starts
	confirmed time.Time // the new state holds every write that was acknowledged before this time
}

// compact leaves only the last update of each key, in byte order.
func (r *round) compact() {
	if len(r.updates) < 2 {
		return
	}
	slices.SortStableFunc(r.updates, compareKeys)

	kept := r.updates[:0]
	for i, u := range r.updates {
		if i+1 == len(r.updates) || r.updates[i+1].Key != u.Key {
			kept = append(kept, u)
		}
	}
	clear(r.updates[len(kept):])
	r.updates = kept
}

func compareKeys(a, b Change) int { return strings.Compare(a.Key, b.Key) }

// changesTo returns the differences between items and the new state, in byte order. It uses up r.updates.
func (r *round) changesTo(items map[string]Item) []Change {
	if r.reset && len(items) > 0 {
		deletions := make([]Change, 0, len(items)+len(r.updates))
		for key := range items {
			deletions = append(deletions, Change{Item: Item{Key: key}, Deleted: true})
		}
		r.updates = append(deletions, r.updates...)
	}
	r.compact()

	return slices.DeleteFunc(r.updates, func(u Change) bool {
		old, exists := items[u.Key]
		return u.Deleted && !exists || old == u.Item // compare values too, since a restore can reuse an ETag
	})
}

func applyChanges(items map[string]Item, changes []Change) {
	for _, c := range changes {
		if c.Deleted {
			delete(items, c.Key)
		} else {
			items[c.Key] = c.Item
		}
	}
}

// A feed reads the rounds of a prefix for Watch, Changes and Mirror, from a stream where that is best
// and from polls otherwise. See "Watches" in docs/internals/clients.md.
type feed struct {
	client *Client
	prefix string

	deliver func(round) bool
	stopped bool // deliver has returned false

	next         round     // the pages since the last delivery
	partialSince time.Time // when the first of them arrived; zero between rounds
	compactAt    int       // the number of updates at which duplicates are dropped
	notBefore    time.Time // a round that is not confirmed for this time must not be delivered
	lastWarning  time.Time

	lastHeard   time.Time     // when the last page or heartbeat arrived
	roundTrip   time.Duration // of the last poll that did not wait
	prefersPoll bool          // the next request should be a poll
	pollsLeft   int           // rounds with changes to go before the next stream; see calmRounds
	streams     streamPacing
}

// run calls deliver with each round from the given position on, until that returns false, ctx is done or
// the cluster rejects the read. The first round holds every write that was acknowledged before the call.
// Rounds that change nothing confirm that the copy is still current.
func (f *feed) run(ctx context.Context, position string, deliver func(round) bool) error {
	f.deliver, f.stopped = deliver, false
	f.next, f.partialSince = round{position: position}, time.Time{}
	f.lastHeard, f.prefersPoll = time.Time{}, true

	for !f.stopped {
		if ctx.Err() == nil && f.wantsStream() {
			f.stream(ctx)
		} else if err := f.poll(ctx); err != nil {
			return err
		}
	}
	return nil
}

// skipOlderStates tells the feed that deliver has been busy, so that the states which are on their way
// may be outdated or lack its writes.
func (f *feed) skipOlderStates(busy time.Duration) {
	f.notBefore = time.Now()
	f.prefersPoll = true
	f.streams.leave = f.streams.leave || busy > maxUnreadTime
	if f.pollsLeft > 0 {
		f.pollsLeft = calmRounds
	}
}

func (f *feed) isPartial() bool { return !f.partialSince.IsZero() }

func (f *feed) wantsStream() bool {
	if f.isPartial() {
		return time.Since(f.partialSince) > maxPolledRound && (f.streams.answered || f.streams.isDue())
	}
	return !f.prefersPoll && f.pollsLeft == 0 && f.streams.isDue()
}

// newRequest returns a request for the changes since the feed's position.
func (f *feed) newRequest(wait time.Duration) request {
	r := request{wantsPage: true}
	r.path = "/kv?consistency=linearizable&prefix=" + url.QueryEscape(f.prefix) + "&since=" + url.QueryEscape(f.next.position)
	if wait > 0 {
		r.path += "&wait=" + wait.String()
	}
	return r
}

// poll reads one page, retrying through outages.
func (f *feed) poll(ctx context.Context) error {
	// Time without news counts towards the wait, so that the copy is confirmed as often as usual.
	var wait time.Duration
	if !f.isPartial() {
		wait = max(pollWait-time.Since(f.lastHeard).Truncate(100*time.Millisecond), 0)
	}

	var sent time.Time
	r := f.newRequest(wait)
	r.onStart = func(*watchdog) { sent = time.Now() }
	r.wait, r.retryForever = wait, true
	p, err := f.client.fetchPage(ctx, r)
	if errors.Is(err, errTooOld) {
		f.next, f.lastHeard, f.prefersPoll = round{}, time.Time{}, true
		sleep(ctx, resyncDelay)
		return nil
	}
	if err != nil {
		return err
	}

	if wait == 0 {
		f.roundTrip = time.Since(sent)
	}
	return f.receivePolled(ctx, p, sent)
}

// receivePolled handles the response to a poll that was sent at the given time.
func (f *feed) receivePolled(ctx context.Context, p *page, sent time.Time) error {
	if p.Since == "" {
		return unexpectedResponse("no position")
	}

	updates := make([]Change, len(p.items))
	for i, it := range p.items {
		updates[i] = it.change()
	}
	f.receive(ctx, round{updates: updates, reset: f.next.position == "", position: p.Since, confirmed: sent}, p.More)
	return nil
}

// receive adds a page to the next round, and delivers the round unless there is more to come.
func (f *feed) receive(ctx context.Context, p round, more bool) {
	f.lastHeard = time.Now()
	f.merge(p)

	if more {
		f.markPartial(ctx)
		return
	}
	if p.confirmed.Before(f.notBefore) && (len(f.next.updates) > 0 || f.next.reset) {
		// Only a new request can tell whether this state is recent enough.
		f.markPartial(ctx)
		f.streams.leave = true
		return
	}

	r := f.next
	isLarge := len(r.updates) < maxPolledKeys && valueBytes(r.updates) >= maxStreamedValues
	f.next, f.partialSince, f.compactAt = round{position: r.position}, time.Time{}, 0
	f.prefersPoll, f.streams.leave = isLarge, isLarge
	switch {
	case r.reset: // all keys say nothing about the size of their changes
	case isLarge:
		f.pollsLeft = calmRounds
	case len(r.updates) > 0:
		f.pollsLeft = max(f.pollsLeft-1, 0)
	}
	f.stopped = !f.deliver(r)
}

func (f *feed) merge(p round) {
	if !p.reset && f.isPartial() {
		p.updates, p.reset = append(f.next.updates, p.updates...), f.next.reset
	}
	f.next = p

	// A round that never ends must not grow without bound.
	if f.isPartial() && len(f.next.updates) > f.compactAt {
		f.next.compact()
		f.compactAt = 2 * len(f.next.updates)
	}
}

// markPartial notes that the round goes on, and warns if it has done so for too long.
func (f *feed) markPartial(ctx context.Context) {
	if !f.isPartial() {
		f.partialSince, f.lastWarning = f.lastHeard, f.lastHeard
	}
	if time.Since(f.lastWarning) >= 2*warningInterval {
		f.lastWarning = time.Now()
		slog.WarnContext(ctx, "dengine watch has not caught up; the keys may be changing faster than it can read them",
			"prefix", f.prefix, "behind", time.Since(f.partialSince).Round(time.Second))
	}
}

func valueBytes(updates []Change) (n int) {
	for _, u := range updates {
		n += len(u.Value)
	}
	return n
}

// age is like time.Since, but includes any time for which the host was suspended.
func age(t time.Time) time.Duration { return max(time.Since(t), time.Since(t.Round(0))) }
