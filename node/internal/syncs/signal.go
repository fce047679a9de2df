// Package syncs supplements package sync with a way to wait for a condition, a mutex that works in
// virtual time, and a wait group that can be closed.
package syncs

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A Signal broadcasts change notifications so that goroutines can wait for a condition without
// polling. The zero value is ready to use.
type Signal struct {
	count   atomic.Int32 // number of waiters; lets Notify skip the lock if there are none
	mu      sync.Mutex
	waiters list.List // holds chan struct{}; a map would remain slow to iterate after a burst
}

// Notify wakes all waiters so that they recheck their conditions. Call it after making a change. It
// does not block.
func (s *Signal) Notify() {
	if !s.HasWaiters() {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for e := s.waiters.Front(); e != nil; e = e.Next() {
		select {
		case e.Value.(chan struct{}) <- struct{}{}:
		default: // a wakeup is already pending
		}
	}
}

// HasWaiters reports whether any goroutines are waiting on s.
func (s *Signal) HasWaiters() bool { return s.count.Load() > 0 }

// Subscribe arranges for Notify to send on wake until unsubscribe is called. The channel must be
// buffered.
func (s *Signal) Subscribe(wake chan struct{}) (unsubscribe func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.waiters.PushBack(wake)
	s.count.Add(1)

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.waiters.Remove(e)
		s.count.Add(-1)
	}
}

// Await blocks until cond returns true or ctx is done, and reports whether cond was satisfied. cond
// is evaluated immediately and again whenever a signal fires, so the signals must cover everything
// it depends on.
func Await(ctx context.Context, cond func() bool, signals ...*Signal) bool {
	wake := make(chan struct{}, 1)
	for _, s := range signals {
		unsubscribe := s.Subscribe(wake) // subscribe before checking, to avoid a lost wakeup
		defer unsubscribe()
	}

	for !cond() {
		select {
		case <-wake:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// AwaitTimeout is like Await but with a timeout.
func AwaitTimeout(ctx context.Context, timeout time.Duration, cond func() bool, signals ...*Signal) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return Await(ctx, cond, signals...)
}
