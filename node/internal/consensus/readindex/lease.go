package readindex

import (
	"context"

	"github.com/dengine/dengine/node/internal/clock"
)

// Leases require a clock that continues while the process or its machine is paused. Linearizable
// reads require no clock. A lease ends before a transfer of leadership begins
// (transport.Contact.EndLeases).

// AwaitLeaseRead waits until this node's state has all writes that were acknowledged before the call,
// if this node has a lease. It returns false if the node has none.
//
// The lease may end before the caller reads the state. All writes that another leader acknowledges
// then are concurrent with the read, so the read need not see them.
func (r *Reader) AwaitLeaseRead(ctx context.Context) bool {
	term, isLeading := r.Replica.Leading()
	if !isLeading || !clock.Now().Before(r.Contact.LeaseUntil(r.Replica.Voters(), r.Replica.Self, term)) {
		return false
	}
	// Another node may already have applied a committed entry, and served reads with it.
	if err := r.AwaitIndex(ctx, r.Replica.Raft.CommitIndex()); err != nil {
		return false
	}
	r.LeaseReadCount.Add(1)
	return true
}
