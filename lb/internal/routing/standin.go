package routing

import (
	"context"
	"slices"
	"time"
)

// Some services' replicas forward writes to their leader, so one of them can stand in while we cannot
// reach it. A dead leader looks the same, and its replicas then forward writes to nobody. A replica
// therefore has to pass Checks.StandInPath, which needs a quorum, and those checks only start once the
// leader is unreachable.
//
// It has to pass twice, standInDelay apart. That gives a leader that is stopping time to hand over, during
// which it drops writes, and gives us time to find a new leader, which is the better choice.

const standInDelay = 100 * time.Millisecond

// standInState tracks a replica's checks on the stand-in path.
type standInState struct {
	stop   context.CancelFunc // nil unless the checks are running
	passes int                // consecutive checks that passed
	err    error              // why the last check failed, if it did
}

func (s *standInState) hasPassed() bool { return s.passes >= 2 }

// reset stops the checks and discards their results.
func (s *standInState) reset() {
	if s.stop != nil {
		s.stop()
	}
	*s = standInState{}
}

// resetStandIns makes every replica start over. r.mu must be held.
func (r *Registry) resetStandIns() {
	for _, be := range r.backends {
		be.standIn.reset()
	}
}

// chooseStandIn starts or stops the replicas' checks as v requires, and sets v's stand-in. old is the
// previous View, or nil. r.mu must be held.
func (r *Registry) chooseStandIn(v, old *View) {
	checks := r.cfg.Checks
	if checks.StandInPath == "" {
		return
	}
	v.takeoverGrace = checks.Interval + checks.Timeout/4 // long enough for the next check to be answered

	leaderReachable := v.LeaderIndex >= 0 && !v.Nodes[v.LeaderIndex].Unreachable
	needed := !leaderReachable && !v.isStarting() && r.ctx.Err() == nil
	for _, n := range v.Nodes {
		be := n.Backend
		eligible := n.IsHealthy() && !n.Primary && !n.Drained
		switch {
		case !needed || !eligible:
			be.standIn.reset()
		case be.standIn.stop == nil:
			r.startStandInChecks(be)
		case be.standIn.hasPassed() && (v.standIn == nil || be == old.standIn):
			v.standIn = be
		}
	}
}

// startStandInChecks checks be's stand-in path until its state is reset. This is separate from its watcher,
// because the check hangs during an election. r.mu must be held.
func (r *Registry) startStandInChecks(be *Backend) {
	ctx, stop := context.WithCancel(r.ctx)
	be.standIn.stop = stop
	addr, checks := r.checksFor(be)

	r.wg.Go(func() {
		for ctx.Err() == nil {
			delay := checks.Interval
			if !r.observeStandIn(ctx, be, r.prober.checkStandIn(ctx, be, addr, checks)) {
				delay = standInDelay
				r.CheckNow(be) // it may be the new leader
			}

			select {
			case <-time.After(delay):
			case <-ctx.Done():
			}
		}
	})
}

// observeStandIn records the result of a check unless ctx is done, and reports whether be may stand in.
func (r *Registry) observeStandIn(ctx context.Context, be *Backend, err error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if ctx.Err() != nil {
		return false
	}

	be.standIn.passes++
	be.standIn.err = err
	if err != nil {
		be.standIn.passes = 0
	}
	r.publish()
	return be.standIn.hasPassed()
}

// AllowsStandIns reports whether the service's replicas forward writes.
func (v *View) AllowsStandIns() bool { return v.takeoverGrace > 0 }

// HasStandIn reports whether Leader returns a replica, because no leader is reachable.
func (v *View) HasStandIn() bool { return v.standIn != nil }

// InTakeoverGrace reports whether the leader is so new that other backends may not have been seen to follow
// it yet. IsStranded can then change without a new View.
func (v *View) InTakeoverGrace(now time.Time) bool { return now.Sub(v.LeaderSince) < v.takeoverGrace }

// IsStranded reports whether a connection to be should be closed although replicas forward writes. That is
// so if be is frozen or, for a connection that writes, cut off from the leader. A backend that refuses its
// checks is not stranded, because it may be completing its requests before it stops.
func (v *View) IsStranded(be *Backend, writes bool, now time.Time) bool {
	if !v.AllowsStandIns() {
		return false
	}
	i := slices.IndexFunc(v.Nodes, func(n Node) bool { return n.Backend == be })
	if i < 0 {
		return writes && v.IsFormerPrimary(be) // we would not notice if a removed backend froze
	}

	// A frozen leader is usually replaced before its checks have timed out.
	n := v.Nodes[i]
	if n.timedOut || (v.isDeposed(n) && !be.answeredSince(now.Add(-v.takeoverGrace))) {
		return true
	}

	hasSettled := v.HasStableLeaderSince(now.Add(-v.takeoverGrace))
	return writes && hasSettled && (n.lacksRole || v.isDeposed(n))
}
