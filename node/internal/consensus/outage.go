package consensus

import (
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// outageLogInterval is how often an ongoing outage is logged.
const outageLogInterval = time.Minute

// An outage is a period during which this node does not know of a leader with a majority.
type outage struct {
	began  time.Time // zero if there is no outage
	logged time.Time // zero until the outage is logged
}

// logOutage updates o from this node's report. It logs an outage after two heartbeat timeouts, once
// a minute thereafter, and again when it ends.
func (g *Group) logOutage(o *outage, r healthcheck.Report) {
	now := clock.Now()
	log := g.log.With(zap.Uint64("term", r.Term), zap.Duration("lasted", now.Sub(o.began)))

	followsLeader := r.Role != healthcheck.RoleLeader && r.Leader.ID != ""
	switch {
	case r.Role == healthcheck.RoleStopped || r.Primary || followsLeader:
		if !o.logged.IsZero() {
			log.Info("found a leader with a majority again", zap.String("leader", r.Leader.ID))
		}
		*o = outage{}
	case o.began.IsZero():
		o.began = now
	case now.Sub(o.began) > 2*g.cfg.HeartbeatTimeout && now.Sub(o.logged) > outageLogInterval:
		o.logged = now
		g.tasks.Go(func() {
			log.Warn("no known leader with a majority; this node cannot accept writes",
				zap.String("reason", r.Reason), zap.Any("unreachable", g.connectToAll()))
		})
	}
}

// memberLiveness tracks which members are not responding to this leader, so that we can log each
// one once rather than repeatedly, as raft would.
type silentMembers struct {
	term   uint64
	since  map[raft.ServerID]time.Time // when this leader first saw each member
	silent map[raft.ServerID]bool
}

// logUnresponsiveMembers logs when a member stops or resumes responding to this leader.
func (g *Group) logSilentMembers(p *parts, s *silentMembers, term uint64, isLeader bool) {
	if !isLeader {
		*s = silentMembers{}
		return
	}

	now := clock.Now()
	if s.term != term {
		*s = silentMembers{term, make(map[raft.ServerID]time.Time), make(map[raft.ServerID]bool)}
	}

	for _, other := range p.replica.Others() {
		id := raft.ServerID(other)
		if s.since[id].IsZero() {
			s.since[id] = now
		}
		last := s.since[id]
		if ack := g.peerProgress.LastAck(id, term); !ack.IsZero() {
			last = ack
		}

		isSilent := now.Sub(last) > 2*g.cfg.HeartbeatTimeout
		if isSilent == s.silent[id] {
			continue
		}
		s.silent[id] = isSilent

		member := zap.String("member", p.replica.NameOf(id))
		if isSilent {
			g.log.Warn("member is not responding to this leader", member, zap.Duration("silence", now.Sub(last)))
		} else {
			g.log.Info("member is responding again", member)
		}
	}
}
