package fsm

import (
	"context"

	"github.com/dengine/dengine/node/internal/kv"
)

// A pendingView is shared by all the ViewAt calls waiting for the same index.
type awaitedView struct {
	callers int
	view    *kv.View // nil until that index has been applied
}

// ViewAt waits for index to be applied and returns the state at exactly that point. It returns nil
// if ctx is done first or the state is already past index. It also returns nil if index is skipped
// because the entry is a no-op or is covered by a snapshot.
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

	_ = f.Await(ctx, index) // the view stays nil if we don't reach the index

	f.mu.Lock()
	defer f.mu.Unlock()
	awaited.callers--
	if awaited.callers == 0 {
		delete(f.awaitedViews, index)
	}
	return awaited.view
}

// capturePendingView saves a view of the current state if ViewAt is waiting for it. f.mu must be
// held.
func (f *FSM) takeAwaitedView() {
	if awaited := f.awaitedViews[f.machine.Index()]; awaited != nil {
		awaited.view = f.machine.View()
	}
}
