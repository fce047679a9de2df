package httpapi

import (
	"context"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
)

// After a change, its watchers poll again one by one, and nearly each would need its own exchange
// with the leader. Once minPollsToShare are open, they wait for up to shareDelay to share one.
const (
	minPollsToShare = 16
	shareDelay      = 5 * time.Millisecond
)

// A confirmation is the result of asking the leader whether this node's state is current.
type confirmation struct {
	state       engine.Reader
	roleChanged <-chan struct{} // closed if the role or leader changes after state is confirmed
	err         error
}

// awaitReadIndex waits for the leader to confirm that this node's state is current. A long poll
// does this when it starts, when it times out and whenever the node's role or leader changes, so
// that a partitioned node returns an error instead of reporting no changes.
func (a *API) awaitReadIndex(ctx context.Context, poll *longPoll) {
	poll.expired = !time.Now().Before(poll.deadline)
	hasReachedMinIndex := poll.options.MinIndex <= a.node.AppliedIndex()
	if poll.mustHurry || !hasReachedMinIndex || a.longPolls.Used() < minPollsToShare {
		poll.confirmation = confirm(ctx, a.node, poll.options)
		return
	}

	shared := a.confirmations.join(a.node)
	select {
	case <-shared.done:
		poll.confirmation = shared.confirmation
	case <-ctx.Done():
		poll.err = context.Cause(ctx)
	}
}

func confirm(ctx context.Context, n *engine.Node, opts engine.ReadOptions) (c confirmation) {
	// Subscribe first, or we could miss a leader change that happens during the confirmation.
	c.roleChanged = n.Group.Changed(n.Group.Report().Epoch)
	c.state, c.err = n.Reader(ctx, opts)
	return c
}

// sharedConfirmations gathers long polls into groups that are confirmed together.
type sharedConfirmations struct {
	mu   sync.Mutex
	next *sharedConfirmation // has not started yet; nil if no poll is waiting
}

type sharedConfirmation struct {
	confirmation // set before done is closed
	done         chan struct{}
}

// join returns a confirmation that starts after the call, as linearizability requires. It ends
// within the node's read timeout.
func (s *sharedConfirmations) join(n *engine.Node) *sharedConfirmation {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next != nil {
		return s.next
	}

	shared := &sharedConfirmation{done: make(chan struct{})}
	s.next = shared
	time.AfterFunc(shareDelay, func() {
		s.mu.Lock()
		s.next = nil
		s.mu.Unlock()

		shared.confirmation = confirm(context.Background(), n, engine.ReadOptions{Level: engine.Linearizable})
		close(shared.done)
	})
	return shared
}
