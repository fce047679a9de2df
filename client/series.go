package client

import (
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// series generates idempotency keys for consecutive writes. The cluster remembers only the last write
// in a series, so a series must have at most one write in flight.
type series struct {
	id          string
	number      uint64            // incremented for each write
	batchesDone []<-chan struct{} // one for each batch that the current write has joined
}

// nextKey returns the idempotency key for a new write. Its random suffix distinguishes the write from
// an identical one made by a clone of this process.
func (s *series) nextKey() string {
	s.number++
	return "dengine-series:" + s.id + ":" + strconv.FormatUint(s.number, 10) + ":" + rand.Text()[:10]
}

// seriesPool holds the idle series. A sync.Pool would drop them during garbage collection, and each new
// series takes up space in the cluster.
type seriesPool struct {
	mu       sync.Mutex
	idle     []*series
	reserved []reservation // oldest first
}

// reservation holds the series of an abandoned write that may still be in a batch. It is kept for
// the next write to the same key, which then cannot be overwritten by the abandoned one.
type reservation struct {
	series      *series
	ops         []Op
	batchesDone []<-chan struct{}
}

// expired reports whether all of the write's batches have finished.
func (r reservation) expired() bool {
	for _, done := range r.batchesDone {
		select {
		case <-done:
		default:
			return false
		}
	}
	return true
}

// idleSeries is process-wide, so series are reused even if an application creates a Client for each
// write.
var idleSeries seriesPool

// get returns a series for ops. It prefers one that is reserved for any of their keys, then the
// most recently used one, and otherwise creates a new one.
func (p *seriesPool) get(ops []Op) *series {
	p.mu.Lock()
	defer p.mu.Unlock()

	for i, r := range slices.Backward(p.reserved) {
		if overlap(r.ops, ops) {
			p.reserved = slices.Delete(p.reserved, i, i+1)
			return r.series
		}
		if r.expired() {
			p.reserved = slices.Delete(p.reserved, i, i+1)
			p.idle = append(p.idle, r.series)
		}
	}

	if len(p.idle) == 0 {
		return &series{id: rand.Text()}
	}
	s := p.idle[len(p.idle)-1]
	p.idle = p.idle[:len(p.idle)-1]
	return s
}

// put returns a series to the pool after its write has finished with err. The series is reused even
// if the outcome is unknown, so that an outage does not create new series. This is safe because the
// next write makes the cluster reject any delayed duplicates.
func (p *seriesPool) put(s *series, ops []Op, err error) {
	if rejection, ok := errors.AsType[*Error](err); ok && rejection.Code == "idempotency_key_reused" {
		return // discard the series, since a clone of this process is also using it
	}
	batchesDone := s.batchesDone
	s.batchesDone = nil

	p.mu.Lock()
	defer p.mu.Unlock()
	if batchesDone != nil && errors.Is(err, ErrOutcomeUnknown) {
		p.reserved = append(p.reserved, reservation{s, slices.Clone(ops), batchesDone})
		return
	}
	p.idle = append(p.idle, s)
}

// overlap reports whether two transactions write a common key.
func overlap(a, b []Op) bool {
	for _, x := range a {
		for _, y := range b {
			if x.name != "key" && y.name != "key" && (x.covers(y.key) || y.covers(x.key)) {
				return true
			}
		}
	}
	return false
}

// covers reports whether op applies to key.
func (op Op) covers(key string) bool {
	if op.name == "delete_prefix" {
		return strings.HasPrefix(key, op.key)
	}
	return key == op.key
}
