package claims

import (
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// Some services' replicas forward writes to their leader, so one of them can stand in while we cannot
// reach it. A dead leader looks the same, and its replicas then forward writes to nobody. A replica
// therefore has to pass Checks.StandInPath, which needs a quorum, and those checks only start once the
// leader is unreachable.
//
// It has to pass twice, standInDelay apart. That gives a leader that is stopping time to hand over, during
// which it drops writes, and gives us time to find a new leader, which is the better choice.

const standInDelay = 100 * time.Millisecond

// maxPause is how long a backend can be silent before its streams are closed, if another one has taken over.
const maxPause = 3 * time.Second

// standIns tracks the replicas' checks on the stand-in path. A replica has no state while it is not being
// checked, so deleting its state makes it start over.
type standIns struct {
	replicas arbiter.PerBackend[standInState]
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
func (s *standIns) record(be arbiter.Backend, err error, interval time.Duration, now time.Time) bool {
	state := s.replicas.Of(be)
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
func (s *standIns) explain(n arbiter.Node) arbiter.Node {
	if state := s.replicas[n.Backend]; state != nil && state.err != nil && !n.Unreachable {
		n.Reason += "; it cannot stand in for the leader: " + state.err.Error()
	}
	return n
}

// choose asks for the checks that d requires, and sets its stand-in. old is the previous Decision, or nil.
func (s *standIns) choose(d *arbiter.Decision, old *arbiter.Decision, now time.Time) {
	leaderReachable := d.LeaderIndex >= 0 && !d.Nodes[d.LeaderIndex].Unreachable
	needed := !leaderReachable && !d.IsStarting()

	for _, n := range d.Nodes {
		be := n.Backend
		eligible := n.IsHealthy() && !n.Primary && !n.Drained
		if !needed || !eligible {
			delete(s.replicas, be)
			continue
		}

		state := s.replicas.Of(be)
		if state.round == 0 {
			s.rounds++
			state.round = s.rounds
		}
		if d.Reached(state.due, now) {
			d.Probes = append(d.Probes, arbiter.Probe{Backend: be, Kind: arbiter.ProbeStandIn, Round: state.round})
		}
		if state.hasPassed() && (d.StandIn == nil || be == old.StandIn) {
			d.StandIn = be
		}
	}

	if d.StandIn != nil && d.StandIn != old.StandIn {
		s.since = now
	}
}

// findStranded reports the backends that are frozen or cut off from the leader. The others forward writes,
// whatever their role. A backend that refuses its checks is not stranded, because it may be completing its
// requests before it stops.
func (a *Arbiter) findStranded(d *arbiter.Decision, now time.Time) {
	d.SetTroubleOfRemoved(arbiter.Trouble{CutOffAt: now}) // we would not notice if it froze

	// The backends have until their next check to follow a new leader. A stand-in shows that there is one too.
	grace := a.Checks.Interval + a.Checks.Timeout/4
	var settledAt time.Time
	if d.LeaderIndex >= 0 {
		settledAt = d.LeaderSince.Add(grace)
	}
	if d.StandIn != nil {
		settledAt = arbiter.Earliest(settledAt, a.standIns.since.Add(grace))
	}

	for _, n := range d.Nodes {
		var trouble arbiter.Trouble
		isDeposed := n.Deposed != ""
		if n.Status == healthcheck.NoRole || isDeposed {
			trouble.CutOffAt = settledAt
		}

		switch {
		case n.TimedOut():
			trouble.LostAt = now
		case isDeposed: // a frozen leader is usually replaced before its checks have timed out
			trouble.LostAt = n.Backend.AnsweredAt().Add(grace)
		}
		if !trouble.LostAt.IsZero() {
			hasSuccessor := !settledAt.IsZero() && d.Reached(settledAt, now)
			trouble.MayResume = !hasSuccessor || !d.Reached(n.Backend.AnsweredAt().Add(maxPause), now)
		}
		d.SetTrouble(n.Backend, trouble)
	}
}
