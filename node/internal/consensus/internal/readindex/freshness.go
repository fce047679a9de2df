package readindex

import (
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// freshness tracks the latest time at which this node's state is known to have included every
// acknowledged write. Receiving appends can't prove this, because they may have been sitting in a
// socket and their sender may no longer be the leader.
type freshness struct{ asOf atomic.Pointer[time.Time] } // nil until the node first catches up

// advance moves the time forward and reports whether it was previously unset.
func (f *freshness) advance(to time.Time) (first bool) {
	for {
		old := f.asOf.Load()
		if old != nil && !to.After(*old) {
			return false
		}
		if f.asOf.CompareAndSwap(old, &to) {
			return old == nil
		}
	}
}

// HasCaughtUp reports whether the state has been up to date at any point since the node started.
func (f *freshness) HasCaughtUp() bool { return f.asOf.Load() != nil }

// HasWritesBefore reports whether the state includes every write acknowledged before t.
func (f *freshness) HasWritesBefore(t time.Time) bool {
	asOf := f.asOf.Load()
	return asOf != nil && !asOf.Before(t)
}

// A proof says that index covers every write acknowledged before asOf. Proofs keep a node's freshness
// current while there are no reads, so that it can still serve bounded reads once the majority is lost.
// They come from messages that are sent anyway: the leader's heartbeats and the followers' reachability
// checks.
type proof struct {
	term, index uint64
	asOf        time.Time
}

// leaderProof returns what the voters' latest responses prove, or false if this node is not the leader. A
// response to a heartbeat or append confirms our term as of its send time, just like one in leader.Run.
func (r *Reader) leaderProof() (proof, bool) {
	term, isLeader := r.Replica.LeaderTerm()
	if !isLeader {
		return proof{}, false
	}

	asOf := r.PeerProgress.QuorumSent(r.Replica.Voters(), r.Replica.Self, term, clock.Now())
	claim, ok := r.claimCommit() // the index must not be older than asOf
	return proof{term, claim.index, asOf}, ok && claim.term == term && !asOf.IsZero()
}

// submit passes p to applyProofs, unless that is busy or the node has yet to catch up through a round.
func (r *Reader) submit(p proof) {
	r.contact.recordProof(p)
	if !r.Freshness.HasCaughtUp() {
		return
	}
	select {
	case r.proofs <- p:
	default:
	}
}

// applyProofs marks the state as fresh whenever it has reached a proof's index, until the node stops.
func (r *Reader) applyProofs() {
	for {
		select {
		case p := <-r.proofs:
			if r.AwaitIndex(r.Ctx, p.index) == nil {
				r.MarkFresh(p.asOf)
			}
		case <-r.Ctx.Done():
			return
		}
	}
}
