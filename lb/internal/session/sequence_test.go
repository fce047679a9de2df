package session

import (
	"sync"
	"sync/atomic"
	"testing"
)

func keeperWith(slots uint64) *Keeper {
	k := new(Keeper)
	k.current.Store(&session{size: slots})
	return k
}

// Numbers must increase within each slot, no slot may be held by two writes at the same time, and
// every waiter must eventually be served.
func TestSlots(t *testing.T) {
	t.Parallel()
	const slots = 3
	k := keeperWith(slots)
	var newest [slots]atomic.Uint64
	var isUsed [slots]atomic.Bool

	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for i := range 2_000 {
				id, wait := k.Acquire()
				if wait != nil && i%3 == 0 {
					wait.Cancel()
					continue
				}
				if wait != nil {
					id = <-wait.Granted
				}

				slot := id.Number % slots
				if isUsed[slot].Swap(true) {
					t.Errorf("acquired number %d while its slot was still in use", id.Number)
				}
				if prev := newest[slot].Swap(id.Number); prev >= id.Number {
					t.Errorf("acquired number %d, want more than the slot's previous number, %d", id.Number, prev)
				}
				isUsed[slot].Store(false)
				id.Release()
			}
		})
	}
	wg.Wait()

	if _, _, inUse := k.Report(); inUse != 0 {
		t.Errorf("%d slots are in use, want none", inUse)
	}
}

func TestSessionEnds(t *testing.T) {
	t.Parallel()
	k := keeperWith(1)
	k.Acquire()
	_, wait := k.Acquire()

	k.current.Load().end()
	if id := <-wait.Granted; id.IsSet() {
		t.Errorf("waiter was granted number %d by an invalidated session", id.Number)
	}

	wait.Cancel() // must be safe even after the session is invalidated
	if id, wait := k.Acquire(); id.IsSet() || wait != nil {
		t.Errorf("Acquire on an invalidated session = %+v, %v, want zero values", id, wait)
	}
}
