package engine

import (
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// outageSummaryPause is the time between two log messages about the same outage.
const outageSummaryPause = time.Minute

// outage is a time in which this node knows no leader with a majority.
type outage struct {
	began, logged time.Time // zero if there is no outage, and until it is logged
}

// logOutage logs when an outage has lasted for two heartbeat timeouts, once a minute from then on, and when it has ended. r is
// this node's report.
func (c *core) logOutage(o *outage, r healthcheck.Report) {
	now := clock.Now()
	log := c.log.With(zap.Uint64("term", r.Term), zap.Duration("lasted", now.Sub(o.began)))
	switch {
	case r.Role == healthcheck.RoleStopped || r.Primary || r.Role != healthcheck.RoleLeader && r.Leader.ID != "":
		if !o.logged.IsZero() {
			log.Info("a leader with a majority is known again", zap.String("leader", r.Leader.ID))
		}
		*o = outage{}
	case o.began.IsZero():
		o.began = now
	case now.Sub(o.began) > 2*c.cfg.HeartbeatTimeout && now.Sub(o.logged) > outageSummaryPause:
		o.logged = now
		c.tasks.Go(func() {
			log.Warn("no leader with a majority is known: this node accepts no writes", zap.String("reason", r.Reason), zap.Any("unreachable", connectToAll(c.Node)))
		})
	}
}

// silentMembers has the members that do not respond to this leader, so that the log mentions each only once. raft would log
// them again and again.
type silentMembers struct {
	term   uint64
	since  time.Time // when this node began to lead the term
	silent map[raft.ServerID]bool
}

// logSilentMembers logs when a member stops responding to this leader, and when it responds again.
func (c *core) logSilentMembers(s *silentMembers, term uint64, leads bool) {
	if !leads {
		*s = silentMembers{}
		return
	}
	now := clock.Now()
	if s.term != term {
		*s = silentMembers{term, now, make(map[raft.ServerID]bool)}
	}
	for _, other := range c.Others() {
		id, last := raft.ServerID(other), s.since
		if ack := c.contact.LastAck(id, term); !ack.IsZero() {
			last = ack
		}
		silent := now.Sub(last) > 2*c.cfg.HeartbeatTimeout
		if silent == s.silent[id] {
			continue
		}
		s.silent[id] = silent
		if member := zap.String("member", c.NameOf(id)); silent {
			c.log.Warn("a member does not answer this leader", member, zap.Duration("silence", now.Sub(last)))
		} else {
			c.log.Info("a member answers again", member)
		}
	}
}
