package engine

import (
	"cmp"
	"context"
	"sync/atomic"
)

// A client is a request whose transactions must not wait on a node that has lost touch with its
// cluster, because it would take the silence to mean that nothing has changed.
type client struct {
	request   context.Context
	hasWaited atomic.Bool // see whileInTouch
}

type clientKey struct{}

// ForClient marks ctx as a client's request. While it lasts, transactions that are given it stop
// waiting for a change once the node has lost touch with its cluster; see consensus.Group.InTouch.
func ForClient(ctx context.Context) context.Context {
	return context.WithValue(ctx, clientKey{}, &client{request: ctx})
}

// waitingClient returns the client that waits for the work in ctx, or nil if there is none. A handler
// can leave work running by detaching it from the request.
func waitingClient(ctx context.Context) *client {
	c, ok := ctx.Value(clientKey{}).(*client)
	if !ok || ctx.Done() == nil || c.request.Err() != nil {
		return nil
	}
	return c
}

// hasClientWaited reports whether ctx's client has already waited for a change.
func hasClientWaited(ctx context.Context) bool {
	c := waitingClient(ctx)
	return c != nil && c.hasWaited.Load()
}

// whileInTouch calls wait. If a client is waiting too, it interrupts the call when the node loses touch
// with its cluster.
func (n *Node) whileInTouch(ctx context.Context, wait func(context.Context) error) error {
	c := waitingClient(ctx)
	if c == nil {
		return wait(ctx)
	}
	c.hasWaited.Store(true)

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	inTouch := n.Group.InTouch()
	stop := context.AfterFunc(inTouch, func() {
		if c.request.Err() == nil {
			cancel(context.Cause(inTouch))
		}
	})
	defer stop()

	if err := wait(ctx); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}
