package engine

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/validate"
)

// WaitReady waits until the node can serve requests, either as the leader or as a follower that has
// caught up. If ctx is done or the node stops first, the error explains why it is not ready.
func (n *Node) WaitReady(ctx context.Context) error { return n.waitReady(ctx, nil) }

// waitReady is like WaitReady, but also returns nil once orElse is closed.
func (n *Node) waitReady(ctx context.Context, orElse <-chan struct{}) error {
	if err := validate.Context(ctx); err != nil {
		return err
	}

	for {
		r := n.Group.Report()
		if r.Ready {
			return nil
		}

		select {
		case <-n.Group.Changed(r.Epoch):
		case <-orElse:
			return nil
		case <-n.Done():
			return cmp.Or(n.Err(), consensus.ErrClosed)
		case <-ctx.Done():
			// Fetch the reason again, because it can change within an epoch.
			return fmt.Errorf("node %s is not ready: %s: %w", r.ID, n.Group.Report().Reason, context.Cause(ctx))
		}
	}
}

// AwaitStart blocks until the node has caught up for the first time since startup. Unlike
// WaitReady, it always returns immediately after that, even if there is no leader. Errors wrap
// ErrNotApplied.
func (n *Node) AwaitStart(ctx context.Context) error {
	if n.Group.HasWritesBefore(time.Time{}) {
		return nil
	}
	if err := n.waitReady(ctx, n.Group.CaughtUp()); err != nil {
		return consensus.NotApplied(err)
	}
	return nil
}

// WhileLeading calls f each time this node becomes the primary, with a context that is cancelled
// when it loses that role. It returns when parent is done. The caller must ensure that parent is
// cancelled by the time the node stops.
func (n *Node) WhileLeading(parent context.Context, f func(context.Context)) {
	n.Group.AvoidEarlyElections()
	for parent.Err() == nil {
		r := n.Group.Report()
		if !r.Primary { // a leader is only primary once it has started its term and can reach a majority
			n.awaitReport(parent, r.Epoch)
			continue
		}

		ctx, cancel := context.WithCancel(parent)
		var wg sync.WaitGroup
		wg.Go(func() {
			for cur := r; cur.Primary && cur.Term == r.Term && ctx.Err() == nil; cur = n.Group.Report() {
				n.awaitReport(ctx, cur.Epoch)
			}
			cancel()
		})

		f(ctx)
		// Don't call f again until we have lost the role and regained it, possibly in the same
		// term.
		wg.Wait()
	}
}

// awaitReport blocks until the epoch in the node's report changes or ctx is done.
func (n *Node) awaitReport(ctx context.Context, epoch string) {
	select {
	case <-n.Group.Changed(epoch):
	case <-ctx.Done():
	}
}
