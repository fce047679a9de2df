package fsm

import (
	"context"

	"github.com/dengine/dengine/node/internal/kv"
)

// awaitedView is what the calls of ViewAt for one index share.
type awaitedView struct {
	callers int
	view    *kv.View // nil until the entry at the index has been applied
}

// ViewAt blocks until the state has reached a log index, and returns the state at exactly this index.
// It returns nil if ctx is done first, or the state has passed the index already. It also returns nil
// if the state skips the index, because the entry is a no-op or a snapshot replaces it.
func (f *FSM) ViewAt(ctx context.Context, index uint64) *kv.View {
	f.mu.Lock()
	awaited := f.awaitedViews[index]
	if awaited == nil {
		awaited = new(awaitedView)
		f.awaitedViews[index] = awaited
	}
	awaited.callers++
	f.takeAwaitedView()
	f.mu.Unlock()

	_ = f.Await(ctx, index) // the view shows whether the index was reached

	f.mu.Lock()
	defer f.mu.Unlock()
	awaited.callers--
	if awaited.callers == 0 {
		delete(f.awaitedViews, index)
	}
	return awaited.view
}

// takeAwaitedView takes a view of the present state, if a call of ViewAt waits for it. The caller
// holds the lock.
func (f *FSM) takeAwaitedView() {
	if awaited := f.awaitedViews[f.machine.Index()]; awaited != nil {
		awaited.view = f.machine.View()
	}
}
