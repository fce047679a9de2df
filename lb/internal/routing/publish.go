package routing

import (
	"slices"
	"time"

	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"go.uber.org/zap"
)

// publish builds a new View from the latest reports. If the routing has changed, it wakes the
// requests that are waiting on the old View. r.mu must be held.
func (r *Registry) publish() {
	now := time.Now()
	old := r.View()
	d := r.informedArbiter().Decide(r.decision, now)
	r.decision = d
	v := newView(d, r.cfg.Checks)

	unchanged := sameRouting(old, v)
	if unchanged {
		v.Changed = old.Changed
	} else {
		v.Changed = make(chan struct{})
	}

	v.outage = v.outageReason()
	if old != nil && old.outage == "" && v.outage != "" {
		r.outageStart = now
	}
	r.current.Store(v)

	if old != nil && !unchanged {
		close(old.Changed)
		if v.LeaderEpoch != old.LeaderEpoch {
			r.abortWrites(v)
		}
		if v.Writer() != old.Writer() {
			r.logLeader(v)
		}
		if v.ReplacedReason != "" && v.ReplacedReason != old.ReplacedReason {
			r.log.Error("cannot serve any requests: " + v.ReplacedReason)
		}
	}

	r.logNotices(d.Notices)
	r.updateConditions(now)
	r.runProbes(d.Probes)
	r.republishAt(d.Recheck)
}

// republishAt replaces any earlier plan to publish again. t is zero if there is no need. r.mu must be held.
func (r *Registry) republishAt(t time.Time) {
	if r.recheck != nil {
		r.recheck.Stop()
		r.recheck = nil
	}
	if t.IsZero() {
		return
	}

	r.recheck = time.AfterFunc(time.Until(t), func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.ctx.Err() == nil {
			r.publish()
		}
	})
}

// abortWrites aborts numbered writes on every backend except the new leader, along with any
// requests waiting for a connection to those backends. The writes are then retried on the new
// leader instead of timing out on a hung one. r.mu must be held, and v must already be published.
func (r *Registry) abortWrites(v *View) {
	for _, be := range slices.Concat(r.backends, r.retired) {
		if be != v.lastLeader {
			r.AbortedConns.Add(be.Pool.AbortWrites(v.LeaderEpoch))
		}
	}
}

// logLeader logs a leader change.
func (r *Registry) logLeader(v *View) {
	if v.HasStandIn() {
		r.log.Info("a replica stands in for the leader", zap.String("node", v.Writer().Name()))
		return
	}
	if v.LeaderIndex < 0 {
		r.log.Info("no leader")
		return
	}

	n := v.Nodes[v.LeaderIndex]
	term := zap.Skip() // only dengine nodes report terms
	if n.Term > 0 {
		term = zap.Uint64("term", n.Term)
	}
	r.log.Info("leader", zap.String("node", n.Name()), zap.String("http", n.HTTP), term)
}

func (r *Registry) logNotices(notices arbiter.Notices) {
	for _, n := range notices {
		r.log.Log(n.Level, n.Message, n.Fields...)
	}
}
