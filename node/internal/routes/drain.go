package routes

import (
	"context"
	"sync/atomic"

	"github.com/dengine/dengine/node/internal/syncs"
)

// runningRequests counts the requests that a graceful shutdown waits for.
type runningRequests struct {
	count    atomic.Int64
	draining atomic.Bool
	idle     syncs.Signal // notified when count drops to zero while draining
}

// enter counts a new request and returns true, unless Table.Drain has been called.
func (r *runningRequests) enter() bool {
	r.count.Add(1) // first, so that Drain cannot miss a request that is admitted
	if r.draining.Load() {
		r.leave()
		return false
	}
	return true
}

// leave must be called once for each successful call to enter.
func (r *runningRequests) leave() {
	if r.count.Add(-1) == 0 && r.draining.Load() {
		r.idle.Notify()
	}
}

// Drain makes the routes reject new requests, and waits until the running ones have finished or ctx
// is done. It reports whether they finished. Like http.Server.Shutdown, it does not wait for hijacked
// connections.
func (t *Table) Drain(ctx context.Context) bool {
	r := &t.running
	r.draining.Store(true)
	return syncs.Await(ctx, func() bool { return r.count.Load() == 0 }, &r.idle)
}
