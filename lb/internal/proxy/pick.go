package proxy

import (
	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/policy"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/dengine/dengine/lb/internal/routing"
)

// view returns what is known of the backends now. Each call may return a newer View.
func (x *exchange) view() *routing.View { return x.proxy.Registry.View() }

// pickBackend returns the backend for the next attempt of a request, or nil if the request has to
// wait. For a write, it also notes in x.numbering which leader it chose, and whether that takes a
// number. It releases a number that belongs to a replaced cluster, unless the write is in doubt.
func (x *exchange) pickBackend(view *routing.View) *routing.Backend {
	if !x.needsLeader(view) {
		return x.pickAny(view, x.proxy.Registry.RoundRobin.Add(1))
	}
	number := &x.numbering
	// A write that was not executed can move to a new cluster, but its number cannot.
	if !number.isInDoubt && number.sequence.IsFromOldCluster() {
		x.releaseNumber()
	}
	leader := view.Leader()
	number.epoch = view.Epoch
	number.term = view.Term
	number.isWanted = x.mayHaveNumber() && !number.sequence.IsFromOldCluster() && view.Deduplicates(leader)
	couldExecuteTwice := number.isInDoubt && !number.isWanted
	// A newly elected leader queues writes of its API until it can execute them. Other writes wait
	// in the balancer until the leader reports that it takes writes.
	isTooEarly := view.IsLeaderPending && x.api != policy.APIWrite
	if couldExecuteTwice || isTooEarly {
		return nil
	}
	return leader
}

// needsLeader reports whether only the leader may receive the request. A plain service has no
// leader, so its writes go to any backend.
func (x *exchange) needsLeader(view *routing.View) bool {
	return !x.isRead && view.Kind != healthcheck.KindPlain
}

// alternative returns the backend that the request could try at once after a failed attempt, or
// nil. A sticky request waits for its backend if that only lacks a free connection.
func (x *exchange) alternative() *routing.Backend {
	isBusy := isAnyOf(x.attempt.err, pool.ErrBusy, errTooManyLong)
	staysWithBackend := isBusy && x.isSticky()
	if x.needsLeader(x.view()) || staysWithBackend {
		return nil
	}
	return x.pickAny(x.view(), x.proxy.Registry.RoundRobin.Load())
}

// pickAny returns the backend for a request that any backend may execute, or nil. Sticky requests
// go to the backend that has received the client's earlier ones, as long as it is up.
func (x *exchange) pickAny(view *routing.View, turn uint64) *routing.Backend {
	var backend *routing.Backend
	switch {
	case !x.isAppRequest: // requests to the nodes' API are never sticky
	case x.settings.Cookie != "":
		backend = view.PickByCookie(x.cookieHashes(), x.buffers.tried)
	case x.settings.ByAddress:
		backend = view.PickByAddress(x.clientAddr.String(), x.buffers.tried)
	}
	if backend != nil {
		return backend
	}
	return view.PickReader(x.api, turn, x.buffers.tried)
}
