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

// The numbers of each slot grow, no two writes use a slot at once, and no write waits for ever.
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
				if isUsed[slot].Swap(true) || newest[slot].Swap(id.Number) >= id.Number {
					t.Errorf("number %d is old, or its slot is in use", id.Number)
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

// If the session ends, the writes that wait for its slots learn that.
func TestSessionEnds(t *testing.T) {
	t.Parallel()
	k := keeperWith(1)
	k.Acquire()
	_, wait := k.Acquire()
	k.current.Load().end()
	if id := <-wait.Granted; id.IsSet() {
		t.Errorf("got number %d of a session that has ended", id.Number)
	}
	wait.Cancel() // is allowed after the end, too
	if id, wait := k.Acquire(); id.IsSet() || wait != nil {
		t.Errorf("after the end, Acquire returns %+v, %v, want no number and nothing to wait for", id, wait)
	}
}
