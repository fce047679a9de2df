package fsm

import (
	"context"

	"github.com/dengine/dengine/node/internal/kv"
)

// A pendingView is shared by all the ViewAt calls waiting for the same index.
type pendingView struct {
	callers int
	view    *kv.View // nil until that index has been applied
}

// ViewAt waits for index to be applied and returns the state at exactly that point. It returns nil
// if ctx is done first or the state is already past index. It also returns nil if index is skipped
// because the entry is a no-op or is covered by a snapshot.
func (f *FSM) ViewAt(ctx context.Context, index uint64) *kv.View {
	f.mu.Lock()
	pending := f.pendingViews[index]
	if pending == nil {
		pending = new(pendingView)
		f.pendingViews[index] = pending
	}
	pending.callers++
	f.capturePendingView()
	f.mu.Unlock()

	_ = f.Await(ctx, index) // the view stays nil if we don't reach the index

	f.mu.Lock()
	defer f.mu.Unlock()
	pending.callers--
	if pending.callers == 0 {
		delete(f.pendingViews, index)
	}
	return pending.view
}

// capturePendingView saves a view of the current state if ViewAt is waiting for it. f.mu must be
// held.
func (f *FSM) capturePendingView() {
	if pending := f.pendingViews[f.machine.Index()]; pending != nil {
		pending.view = f.machine.View()
	}
}
