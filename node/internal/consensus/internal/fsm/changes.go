package fsm

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/kv"
)

// subject is a key or a prefix that calls of AwaitChange wait for.
type subject struct {
	key      string
	isPrefix bool
}

// waiters has the calls of AwaitChange by their subjects, so that a write wakes only those that it
// concerns. A change removes its subjects, and the calls add themselves again if they continue.
type waiters struct {
	count atomic.Int64 // calls in progress: without any, a write needs no lock

	mu        sync.Mutex
	bySubject map[subject]map[chan struct{}]bool
	lengths   map[int]int // by length: how many prefixes in bySubject have it
}

// ErrInterrupted means that the caller of AwaitChange interrupted the wait.
var ErrInterrupted = errors.New("the wait was interrupted")

// HasWaiters reports whether a call of AwaitChange is in progress.
func (s *State) HasWaiters() bool { return s.waiters.count.Load() > 0 }

// AwaitChange blocks until the summary of one of the ranges differs from its check. If ctx is done
// first, AwaitChange returns its cause. interrupt may be nil.
func (s *State) AwaitChange(ctx context.Context, checks []kv.Check, interrupt <-chan struct{}) error {
	w := &s.waiters
	woken := make(chan struct{}, 1)
	w.count.Add(1)
	defer w.count.Add(-1)
	defer w.remove(checks, woken)
	for {
		w.add(checks, woken) // before the comparison, so that no change is missed
		if s.hasChanged(checks) {
			return nil
		}
		select {
		case <-woken:
		case <-interrupt:
			return ErrInterrupted
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (s *State) hasChanged(checks []kv.Check) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, c := range checks {
		if s.machine.Summarize(c.Range) != c.Summary {
			return true
		}
	}
	return false
}

func (w *waiters) add(checks []kv.Check, woken chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range checks {
		s := subject{c.Range.Key, c.Range.IsPrefix}
		if w.bySubject[s] == nil {
			w.bySubject[s] = make(map[chan struct{}]bool)
			w.countLength(s, 1)
		}
		w.bySubject[s][woken] = true
	}
}

func (w *waiters) remove(checks []kv.Check, woken chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range checks {
		s := subject{c.Range.Key, c.Range.IsPrefix}
		delete(w.bySubject[s], woken)
		if len(w.bySubject[s]) == 0 {
			w.wake(s)
		}
	}
}

func (w *waiters) countLength(s subject, change int) {
	if !s.isPrefix {
		return
	}
	w.lengths[len(s.key)] += change
	if w.lengths[len(s.key)] == 0 {
		delete(w.lengths, len(s.key))
	}
}

// wake wakes the calls that wait for a subject, and removes it. The caller holds the lock.
func (w *waiters) wake(s subject) {
	all, found := w.bySubject[s]
	if !found {
		return
	}
	delete(w.bySubject, s)
	w.countLength(s, -1)
	for woken := range all {
		select {
		case woken <- struct{}{}:
		default: // another subject has woken it
		}
	}
}

// changed wakes the calls that wait for a key, or for one of its prefixes.
func (w *waiters) changed(key string) {
	if w.count.Load() == 0 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.wake(subject{key: key})
	for length := range w.lengths {
		if length <= len(key) {
			w.wake(subject{key[:length], true})
		}
	}
}

// wakeAll wakes all calls, because a snapshot has replaced the state.
func (w *waiters) wakeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for s := range w.bySubject {
		w.wake(s)
	}
}
