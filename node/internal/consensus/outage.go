package consensus

import (
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// outageLogInterval is the time between two log messages about the same outage.
const outageLogInterval = time.Minute

// outage is a time in which this node knows no leader with a majority.
type outage struct {
	began  time.Time // zero if there is no outage
	logged time.Time // zero until the outage is logged
}

// logOutage logs when an outage has lasted for two heartbeat timeouts, once a minute from then on,
// and when it has ended. r is this node's report.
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

// silentMembers has the members that do not respond to this leader, so that the log mentions each
// only once. raft would log them again and again.
type silentMembers struct {
	term   uint64
	since  map[raft.ServerID]time.Time // when this leader first saw each member
	silent map[raft.ServerID]bool
}

// logSilentMembers logs when a member stops responding to this leader, and when it responds again.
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
