package fsm

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/kv"
)

// A watchKey is a key or prefix that AwaitChange is watching.
type watchKey struct {
	key      string
	isPrefix bool
}

// waiters indexes AwaitChange calls by what they are watching, so that a write only wakes the ones
// it affects. Registrations are one-shot, so a woken call must register again to keep waiting.
type waiters struct {
	count atomic.Int64 // number of active calls; writes skip the lock if it is zero

	mu            sync.Mutex
	byKey         map[watchKey]map[chan uint64]bool
	prefixLengths map[int]int // number of watched prefixes of each length
}

// ErrInterrupted is returned by AwaitChange when the caller interrupts the wait.
var ErrInterrupted = errors.New("the wait was interrupted")

// HasWaiters reports whether anyone is waiting for a change.
func (s *State) HasWaiters() bool { return s.waiters.count.Load() > 0 }

// AwaitChange blocks until any of the checks no longer matches its range's summary. If ctx is done
// first, it returns the context's cause. interrupt may be nil.
//
// It also returns a log index at which the ranges had not yet changed, or zero if it knows of none.
func (s *State) AwaitChange(ctx context.Context, checks []kv.Check, interrupt <-chan struct{}) (unchangedUntil uint64, err error) {
	w := &s.waiters
	wakeup := make(chan uint64, 1)
	w.count.Add(1)
	defer w.count.Add(-1)
	defer w.remove(checks, wakeup)

	for {
		w.add(checks, wakeup) // register before checking so that we can't miss a change
		if s.hasChanged(checks) {
			return unchangedUntil, nil
		}

		select {
		case unchangedUntil = <-wakeup:
		case <-interrupt:
			return unchangedUntil, ErrInterrupted
		case <-ctx.Done():
			return unchangedUntil, context.Cause(ctx)
		}
	}
}

// Subscribe returns a channel that receives a value at the next change to key, even if a later change
// undoes it. The caller must call unsubscribe.
func (s *State) Subscribe(key string) (changed <-chan uint64, unsubscribe func()) {
	w := &s.waiters
	checks := []kv.Check{{Range: kv.Range{Key: key}}}
	wakeup := make(chan uint64, 1)
	w.count.Add(1)
	w.add(checks, wakeup)

	return wakeup, func() {
		w.remove(checks, wakeup)
		w.count.Add(-1)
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

func (w *waiters) add(checks []kv.Check, wakeup chan uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range checks {
		k := watchKey{c.Range.Key, c.Range.IsPrefix}
		if w.byKey[k] == nil {
			w.byKey[k] = make(map[chan uint64]bool)
			w.countPrefix(k, 1)
		}
		w.byKey[k][wakeup] = true
	}
}

func (w *waiters) remove(checks []kv.Check, wakeup chan uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range checks {
		k := watchKey{c.Range.Key, c.Range.IsPrefix}
		delete(w.byKey[k], wakeup)
		if len(w.byKey[k]) == 0 {
			w.wake(k, 0)
		}
	}
}

func (w *waiters) countPrefix(k watchKey, delta int) {
	if !k.isPrefix {
		return
	}
	w.prefixLengths[len(k.key)] += delta
	if w.prefixLengths[len(k.key)] == 0 {
		delete(w.prefixLengths, len(k.key))
	}
}

// wake sends unchangedUntil to everyone watching k, and unregisters them. w.mu must be held.
func (w *waiters) wake(k watchKey, unchangedUntil uint64) {
	channels, ok := w.byKey[k]
	if !ok {
		return
	}

	delete(w.byKey, k)
	w.countPrefix(k, -1)
	for wakeup := range channels {
		select {
		case wakeup <- unchangedUntil:
		default: // already woken for another key
		}
	}
}

// keyChanged wakes everyone watching key or any prefix of it.
func (s *State) keyChanged(key string) {
	w := &s.waiters
	if w.count.Load() == 0 {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	previous := s.Index.Load() // does not include the entry that is being applied
	w.wake(watchKey{key: key}, previous)
	for length := range w.prefixLengths {
		if length <= len(key) {
			w.wake(watchKey{key[:length], true}, previous)
		}
	}
}

// wakeAll wakes all waiters after a snapshot has replaced the state.
func (w *waiters) wakeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for k := range w.byKey {
		w.wake(k, 0)
	}
}
