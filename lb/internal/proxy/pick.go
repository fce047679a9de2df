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
// wait. For a write, it also notes in x.number which leader it chose, and whether that takes a
// number.
func (x *exchange) pickBackend(view *routing.View) *routing.Backend {
	if !x.needsLeader(view) {
		return x.pickAny(view, x.proxy.Registry.Turn.Add(1))
	}
	number := &x.number
	// A write that was not executed can move to a new cluster, but its number cannot.
	if !number.isInDoubt && number.identity.Void() {
		x.releaseNumber()
	}
	leader := view.Leader()
	number.epoch = view.Epoch
	number.term = view.Term
	number.isWanted = x.mayHaveNumber() && !number.identity.Void() && view.KeepsIdentities(leader)
	couldExecuteTwice := number.isInDoubt && !number.isWanted
	// A node that has just been elected keeps only writes of its API until it can execute them.
	isTooEarly := view.Pending && x.api != policy.APIWrite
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
	isBusy := isAnyOf(x.last.err, pool.ErrBusy, errLongBusy)
	staysWithBackend := isBusy && x.isSticky()
	if x.needsLeader(x.view()) || staysWithBackend {
		return nil
	}
	return x.pickAny(x.view(), x.proxy.Registry.Turn.Load())
}

// pickAny returns the backend for a request that any backend may execute, or nil. Sticky requests
// go to the backend that has received the client's earlier ones, as long as it is up.
func (x *exchange) pickAny(view *routing.View, turn uint64) *routing.Backend {
	var backend *routing.Backend
	switch {
	case !x.isForeign:
	case x.settings.Cookie != "":
		backend = view.Labelled(x.labels(), x.mem.tried)
	case x.settings.ByAddress:
		backend = view.Nearest(x.clientAddr.String(), x.mem.tried)
	}
	if backend != nil {
		return backend
	}
	return view.Reader(x.api, turn, x.mem.tried)
}
