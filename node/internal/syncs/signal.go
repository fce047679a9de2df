// Package syncs has what the goroutines of a node need beyond package sync: waiting for a condition,
// a mutex that works in virtual time, and a wait group that can be closed.
package syncs

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Signal announces that something has changed, so that goroutines can wait for a condition without
// polling it. The zero value is ready for use.
type Signal struct {
	count   atomic.Int32 // of waiters: without any, Notify needs no lock
	mu      sync.Mutex
	waiters list.List // of chan struct{}; a map would stay slow to iterate after a burst
}

// Notify makes all calls of Await check their conditions. Call it after the change. It does not block.
func (s *Signal) Notify() {
	if !s.HasWaiters() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := s.waiters.Front(); e != nil; e = e.Next() {
		select {
		case e.Value.(chan struct{}) <- struct{}{}:
		default: // a check is due already
		}
	}
}

// HasWaiters reports whether any goroutine waits for the signal.
func (s *Signal) HasWaiters() bool { return s.count.Load() > 0 }

// Subscribe makes each Notify send to woken, which must have a buffer, until the result is called.
func (s *Signal) Subscribe(woken chan struct{}) (unsubscribe func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.waiters.PushBack(woken)
	s.count.Add(1)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.waiters.Remove(e)
		s.count.Add(-1)
	}
}

// Await blocks until isDone returns true or ctx is done, and reports whether isDone did. It calls isDone
// immediately, and after each Notify of a signal. So the signals must cover all that isDone depends on.
func Await(ctx context.Context, isDone func() bool, signals ...*Signal) bool {
	woken := make(chan struct{}, 1)
	for _, s := range signals {
		unsubscribe := s.Subscribe(woken) // before the first check, so that no change is missed
		defer unsubscribe()
	}
	for !isDone() {
		select {
		case <-woken:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// AwaitFor is like Await but with a timeout.
func AwaitFor(ctx context.Context, limit time.Duration, isDone func() bool, signals ...*Signal) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return Await(ctx, isDone, signals...)
}
