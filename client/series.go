package client

import (
	"crypto/rand"
	"errors"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
)

// maxPools limits how many pools the process remembers for future clients.
const maxPools = 1000

// series generates idempotency keys for consecutive writes. The cluster remembers only the last write
// in a series, so a series belongs to one call at a time.
type series struct {
	id      string
	closing semaphore // held by the call that is closing the series

	// These fields are guarded by seriesPool.mu.
	last      uint64    // the number of the newest write
	stored    uint64    // the highest number that the cluster is known to have stored
	abandoned uint64    // the number of the newest abandoned write
	keys      []keySpan // written by the abandoned writes that are not settled yet

	// These describe the write in flight, if it can be cancelled.
	cancelled <-chan struct{}
	writing   []keySpan
	position  int // in cancellableWrites.series
}

// cancellableWrites holds the series whose write in flight can be cancelled and has a given indexKey.
type cancellableWrites struct {
	series   []*series
	lastScan uint64 // see seriesPool.scans
}

// A writeID identifies a write by its place in a series.
type writeID struct {
	series *series
	number uint64
}

// newKey returns an idempotency key for the write. Its random suffix distinguishes the write from an
// identical one made by a clone of this process.
func (w writeID) newKey() string {
	return "dengine-series:" + w.series.id + ":" + strconv.FormatUint(w.number, 10) + ":" + rand.Text()[:10]
}

// seriesPool holds the idle series, and those with abandoned writes. A sync.Pool would drop them
// during garbage collection, and each new series takes up space in the cluster.
type seriesPool struct {
	mu        sync.Mutex
	idle      []*series
	preferred []*series // idle too, but reusing them settles an abandoned write for free
	unsettled []*series // those with an abandoned write that may still be executed, whether idle or not

	cancellable map[string]cancellableWrites // by indexKey

	// scans numbers the searches for cancelled writes. A call reads it before it waits for mu, since
	// any later search also serves that call. Thousands of writers to one key thus share a few.
	scans atomic.Uint64
}

func newSeriesPool() *seriesPool { return &seriesPool{cancellable: map[string]cancellableWrites{}} }

// poolKey holds the settings that determine which cluster stores a series, and under whose name.
type poolKey struct {
	urls, token string
	transport   http.RoundTripper
}

// pools is process-wide, so that series are reused and writes stay in order even if an application
// creates a Client for each write.
var pools struct {
	sync.Mutex
	byKey map[poolKey]*seriesPool
}

// poolFor returns the pool for clients with the given settings. transport is nil unless it is custom.
func poolFor(urls []string, token string, transport http.RoundTripper) *seriesPool {
	if transport != nil && !reflect.ValueOf(transport).Comparable() {
		return newSeriesPool()
	}
	key := poolKey{strings.Join(slices.Sorted(slices.Values(urls)), ","), token, transport}

	pools.Lock()
	defer pools.Unlock()
	if pools.byKey[key] == nil {
		if pools.byKey == nil || len(pools.byKey) == maxPools {
			pools.byKey = map[poolKey]*seriesPool{}
		}
		pools.byKey[key] = newSeriesPool()
	}
	return pools.byKey[key]
}

// begin takes a series for a new write to keys, which is abandoned once cancelled is closed. It also
// returns the abandoned writes whose series must be closed first. The caller must call end.
func (p *seriesPool) begin(keys []keySpan, cancelled <-chan struct{}) (w writeID, pending []writeID) {
	scans := p.scans.Load()
	p.mu.Lock()
	defer p.mu.Unlock()

	pending = p.conflictsLocked(keys, scans)
	s := p.takeLocked(pending)
	s.last += 2 // leave a number free for closing the series after each write
	if cancelled != nil {
		p.noticeCancellationLocked(s, keys, cancelled)
	}

	// The write closes its own series by being executed.
	return writeID{s, s.last}, slices.DeleteFunc(pending, func(w writeID) bool { return w.series == s })
}

// takeLocked returns an idle or new series, preferably that of one of the given writes.
func (p *seriesPool) takeLocked(writes []writeID) *series {
	for _, w := range writes {
		if i := slices.Index(p.preferred, w.series); i >= 0 {
			p.preferred = slices.Delete(p.preferred, i, i+1)
			return w.series
		}
	}

	for _, idle := range []*[]*series{&p.preferred, &p.idle} {
		if n := len(*idle); n > 0 {
			s := (*idle)[n-1]
			*idle = (*idle)[:n-1]
			return s
		}
	}
	return &series{id: rand.Text(), closing: make(semaphore, 1)}
}

// end returns the series of a write to keys that has finished with err. The series is reused even if
// the outcome is unknown, so that an outage does not create new series.
func (p *seriesPool) end(w writeID, keys []keySpan, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	s := w.series
	if s.cancelled != nil {
		p.ignoreCancellationLocked(s)
	}

	switch {
	case errors.Is(err, ErrOutcomeUnknown):
		p.abandonLocked(w, keys)
	case err == nil || errors.Is(err, ErrConditionFailed):
		p.recordStoredLocked(w)
	case errors.Is(err, errKeyReused):
		p.recordStoredLocked(w)
		if s.abandoned != w.number {
			return // discard the series, since a clone of this process is also using it
		}
	}

	if errors.Is(err, errNoRoomForSeries) {
		p.idle = slices.Insert(p.idle, 0, s) // the others may already have a record
		return
	}
	p.releaseLocked(s)
}

// release is like end for a write that may have been sent without its idempotency key, so that its
// result says nothing about the series.
func (p *seriesPool) release(w writeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.releaseLocked(w.series)
}

func (p *seriesPool) releaseLocked(s *series) {
	if s.abandoned > s.stored {
		p.preferred = append(p.preferred, s)
	} else {
		p.idle = append(p.idle, s)
	}
}

func (p *seriesPool) noticeCancellationLocked(s *series, keys []keySpan, cancelled <-chan struct{}) {
	key := indexKey(keys)
	writes := p.cancellable[key]
	s.cancelled, s.writing, s.position = cancelled, keys, len(writes.series)
	writes.series = append(writes.series, s)
	p.cancellable[key] = writes
}

func (p *seriesPool) ignoreCancellationLocked(s *series) {
	key := indexKey(s.writing)
	s.cancelled, s.writing = nil, nil

	writes := p.cancellable[key]
	last := len(writes.series) - 1
	if last == 0 {
		delete(p.cancellable, key)
		return
	}

	moved := writes.series[last]
	moved.position = s.position
	writes.series[s.position] = moved
	writes.series = writes.series[:last]
	p.cancellable[key] = writes
}

func (p *seriesPool) abandonLocked(w writeID, keys []keySpan) {
	s := w.series
	if max(s.stored, s.abandoned) >= w.number {
		return
	}
	if s.abandoned <= s.stored {
		p.unsettled = append(p.unsettled, s)
	}
	s.abandoned = w.number
	s.keys = mergeSpans(s.keys, keys)
}

// recordStored records that the cluster has stored a result for the writes, or for later ones in their
// series. It will not execute them again, or any earlier ones.
func (p *seriesPool) recordStored(writes ...writeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range writes {
		p.recordStoredLocked(w)
	}
}

func (p *seriesPool) recordStoredLocked(w writeID) {
	s := w.series
	if s.stored < s.abandoned && s.abandoned <= w.number {
		s.keys = nil
		p.unsettled = slices.DeleteFunc(p.unsettled, func(other *series) bool { return other == s })
	}
	s.stored = max(s.stored, w.number)
}

// isSettled reports whether it is too late for a delayed copy of w to be executed.
func (p *seriesPool) isSettled(w writeID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return w.series.stored >= w.number
}

// conflicts returns the newest abandoned write of each series that may still change any of the keys.
func (p *seriesPool) conflicts(keys []keySpan) []writeID {
	scans := p.scans.Load()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conflictsLocked(keys, scans)
}

func (p *seriesPool) conflictsLocked(keys []keySpan, scans uint64) []writeID {
	if len(keys) == 0 {
		return nil
	}

	// A cancelled write's goroutine may not have noticed yet.
	if key := indexKey(keys); key != "" {
		p.abandonCancelledLocked(key, scans)
		p.abandonCancelledLocked("", scans)
	} else {
		for key := range p.cancellable {
			p.abandonCancelledLocked(key, scans)
		}
	}

	var writes []writeID
	for _, s := range p.unsettled {
		if overlap(s.keys, keys) {
			writes = append(writes, writeID{s, s.abandoned})
		}
	}
	return writes
}

// abandonCancelledLocked searches the writes under key, unless a search after the given one has.
func (p *seriesPool) abandonCancelledLocked(key string, scans uint64) {
	writes, ok := p.cancellable[key]
	if !ok || writes.lastScan > scans {
		return
	}
	writes.lastScan = p.scans.Add(1)
	p.cancellable[key] = writes

	for _, s := range writes.series {
		select {
		case <-s.cancelled:
			p.abandonLocked(writeID{s, s.last}, s.writing)
		default:
		}
	}
}

// indexKey returns the only key in keys, or "" if they may cover several.
func indexKey(keys []keySpan) string {
	if len(keys) == 1 && !keys[0].isPrefix {
		return keys[0].key
	}
	return ""
}
