package fsm

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/kv"
)

// A watchKey is a key or prefix that AwaitChange is watching.
type subject struct {
	key      string
	isPrefix bool
}

// waiters indexes AwaitChange calls by what they are watching, so that a write only wakes the ones
// it affects. Registrations are one-shot, so a woken call must register again to keep waiting.
type waiters struct {
	count atomic.Int64 // number of active calls; writes skip the lock if it is zero

	mu        sync.Mutex
	bySubject map[subject]map[chan struct{}]bool
	lengths   map[int]int // number of watched prefixes of each length
}

// ErrInterrupted is returned by AwaitChange when the caller interrupts the wait.
var ErrInterrupted = errors.New("the wait was interrupted")

// HasWaiters reports whether anyone is blocked in AwaitChange.
func (s *State) HasWaiters() bool { return s.waiters.count.Load() > 0 }

// AwaitChange blocks until any of the checks no longer matches its range's summary. If ctx is done
// first, it returns the context's cause. interrupt may be nil.
func (s *State) AwaitChange(ctx context.Context, checks []kv.Check, interrupt <-chan struct{}) error {
	w := &s.waiters
	woken := make(chan struct{}, 1)
	w.count.Add(1)
	defer w.count.Add(-1)
	defer w.remove(checks, woken)

	for {
		w.add(checks, woken) // register before checking so that we can't miss a change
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

// wake notifies and unregisters everyone watching k. w.mu must be held.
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
		default: // already woken for another key
		}
	}
}

// keyChanged wakes everyone watching key or any prefix of it.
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

// wakeAll wakes all waiters after a snapshot has replaced the state.
func (w *waiters) wakeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for s := range w.bySubject {
		w.wake(s)
	}
}
