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
	start    time.Time // zero if there is no outage
	loggedAt time.Time // zero until the outage is logged
}

// logOutage updates o from this node's report. It logs an outage after two heartbeat timeouts, once
// a minute thereafter, and again when it ends.
func (g *Group) logOutage(o *outage, r healthcheck.Report) {
	now := clock.Now()
	log := g.log.With(zap.Uint64("term", r.Term), zap.Duration("lasted", now.Sub(o.start)))

	followsLeader := r.Role != healthcheck.RoleLeader && r.Leader.ID != ""
	switch {
	case r.Role == healthcheck.RoleStopped || r.Primary || followsLeader:
		if !o.loggedAt.IsZero() && r.Role != healthcheck.RoleStopped {
			log.Info("found a leader with a majority again", zap.String("leader", r.Leader.ID))
		}
		*o = outage{}
	case o.start.IsZero():
		o.start = now
	case now.Sub(o.start) > 2*g.cfg.HeartbeatTimeout && now.Sub(o.loggedAt) > outageLogInterval:
		o.loggedAt = now
		g.tasks.Go(func() {
			log.Warn("no known leader with a majority; this node cannot accept writes",
				zap.String("reason", r.Reason), zap.Any("unreachable", g.probeMembers()))
		})
	}
}

// memberLiveness tracks which members are not responding to this leader, so that we can log each of
// them only once. raft would log them repeatedly.
type memberLiveness struct {
	term         uint64
	firstSeen    map[raft.ServerID]time.Time // when this leader first saw each member
	unresponsive map[raft.ServerID]bool
}

// logUnresponsiveMembers logs when a member stops or resumes responding to this leader.
func (g *Group) logUnresponsiveMembers(c *components, liveness *memberLiveness, term uint64, isLeader bool) {
	if !isLeader {
		*liveness = memberLiveness{}
		return
	}

	now := clock.Now()
	if liveness.term != term {
		*liveness = memberLiveness{term, make(map[raft.ServerID]time.Time), make(map[raft.ServerID]bool)}
	}

	for _, other := range c.replica.Others() {
		id := raft.ServerID(other)
		if liveness.firstSeen[id].IsZero() {
			liveness.firstSeen[id] = now
		}
		last := liveness.firstSeen[id]
		if ack := g.peerProgress.LastAck(id, term); !ack.IsZero() {
			last = ack
		}

		unresponsive := now.Sub(last) > 2*g.cfg.HeartbeatTimeout
		if unresponsive == liveness.unresponsive[id] {
			continue
		}
		liveness.unresponsive[id] = unresponsive

		member := zap.String("member", c.replica.NameOf(id))
		if unresponsive {
			g.log.Warn("member is not responding to this leader", member, zap.Duration("silence", now.Sub(last)))
		} else {
			g.log.Info("member is responding again", member)
		}
	}
}
