package routing

import (
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// Some services' replicas forward writes to their leader, so one of them can stand in while we cannot
// reach it. A dead leader looks the same, and its replicas then forward writes to nobody. A replica
// therefore has to pass Checks.StandInPath, which needs a quorum, and those checks only start once the
// leader is unreachable.
//
// It has to pass twice, standInDelay apart. That gives a leader that is stopping time to hand over, during
// which it drops writes, and gives us time to find a new leader, which is the better choice.

const standInDelay = 100 * time.Millisecond

// standIns tracks the replicas' checks on the stand-in path. A replica has no state while it is not being
// checked, so deleting its state makes it start over.
type standIns struct {
	replicas perBackend[standInState]
	rounds   uint64    // checks scheduled so far
	since    time.Time // when the current stand-in was chosen
}

type standInState struct {
	round  uint64    // identifies the next or pending check; zero until it is scheduled
	due    time.Time // when that starts
	passes int       // consecutive checks that passed
	err    error     // why the last check failed, if it did
}

func (s *standInState) hasPassed() bool { return s.passes >= 2 }

// record stores the result of be's check and schedules the next one. It reports whether be may stand in.
func (s *standIns) record(be *Backend, err error, interval time.Duration, now time.Time) bool {
	state := s.replicas.of(be)
	state.passes++
	state.err = err
	if err != nil {
		state.passes = 0
	}

	if !state.hasPassed() {
		interval = standInDelay
	}
	state.round, state.due = 0, now.Add(interval)
	return state.hasPassed()
}

// explain returns n with the reason why it cannot stand in, if there is one.
func (s *standIns) explain(n Node) Node {
	if state := s.replicas[n.Backend]; state != nil && state.err != nil && !n.Unreachable {
		n.Reason += "; it cannot stand in for the leader: " + state.err.Error()
	}
	return n
}

// choose asks for the checks that d's View requires, and sets its stand-in. old is the previous View, or nil.
func (s *standIns) choose(d *decision, old *View, now time.Time) {
	v := d.view
	leaderReachable := v.LeaderIndex >= 0 && !v.Nodes[v.LeaderIndex].Unreachable
	needed := !leaderReachable && !v.isStarting()

	for _, n := range v.Nodes {
		be := n.Backend
		eligible := n.IsHealthy() && !n.Primary && !n.Drained
		if !needed || !eligible {
			delete(s.replicas, be)
			continue
		}

		state := s.replicas.of(be)
		if state.round == 0 {
			s.rounds++
			state.round = s.rounds
		}
		if d.reached(state.due, now) {
			d.probes = append(d.probes, probe{be, probeStandIn, state.round})
		}
		if state.hasPassed() && (v.standIn == nil || be == old.standIn) {
			v.standIn = be
		}
	}

	if v.HasStandIn() && v.standIn != old.standIn {
		s.since = now
	}
}

// markStranded closes connections although replicas forward writes, if their backend is frozen or, for
// writers, cut off from the leader. A backend that refuses its checks is not stranded, because it may be
// completing its requests before it stops.
func (a *claimArbiter) markStranded(d *decision, now time.Time) {
	v := d.view
	v.closeRemoved = Unreachable // we would not notice if it froze

	// The backends have until their next check to follow a new leader. A stand-in shows that there is one too.
	grace := a.cfg.Checks.Interval + a.cfg.Checks.Timeout/4
	hasSettled := func() bool {
		return (v.LeaderIndex >= 0 && d.reached(v.LeaderSince.Add(grace), now)) ||
			(v.HasStandIn() && d.reached(a.standIns.since.Add(grace), now))
	}

	for i := range v.Nodes {
		n := &v.Nodes[i]
		isDeposed := n.deposed != ""

		// A frozen leader is usually replaced before its checks have timed out.
		isFrozen := n.TimedOut() || (isDeposed && d.reached(n.Backend.AnsweredAt().Add(grace), now))
		switch {
		case isFrozen:
			n.closeReaders, n.closeWriters = Unreachable, Unreachable
		case (n.status == healthcheck.NoRole || isDeposed) && hasSettled():
			n.closeWriters = Unreachable
		}
	}
}
