package terms

import (
	"cmp"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// A stream on a node that has lost touch shows old data without any error. It is closed once that has lasted
// longer than an election or a short pause, provided that its client can reconnect to a node that is ready.
const (
	// maxOutOfTouch is how long a node can be unready or silent before its streams are closed.
	maxOutOfTouch = 3 * time.Second

	// settleTime is how long the trouble must have been known, and another node must have been ready. Otherwise,
	// a pause of the balancer would count against a node, and the first node to recover from an outage would
	// end the streams of those that follow a moment later.
	settleTime = time.Second

	// shutdownTime is the extra time for a write's stream on a node that is shutting down, which may yet
	// complete it. It matches how long a node waits for its requests.
	shutdownTime = 5 * time.Second

	// recentChecks is how many checks in a row must be slow before the network counts as slow.
	recentChecks = 10
)

// A streamJudge decides when a node counts as out of touch.
type streamJudge struct{ nodes arbiter.PerBackend[contact] }

// A contact records whether a node is in touch with its cluster, as far as its checks show.
type contact struct {
	readySince time.Time       // zero while it is in trouble
	took       []time.Duration // the latest checks while it was ready

	// These fields describe its current trouble, if any.
	noticed    time.Time
	began      time.Time // for a silent node, when it last answered
	upSince    time.Time // zero while its checks fail
	isStopping bool
}

// observe records how long a check took. Checks during a node's trouble don't extend its time.
func (j streamJudge) observe(be arbiter.Backend, o healthcheck.Observation) {
	if c := j.nodes[be]; c != nil && o.Took > 0 && c.noticed.IsZero() {
		c.took = append(c.took, o.Took)
		c.took = c.took[max(0, len(c.took)-recentChecks):]
	}
}

// decide sets the nodes' troubles.
func (j streamJudge) decide(d *arbiter.Decision, now time.Time) {
	for _, n := range d.Nodes {
		j.nodes.Of(n.Backend).update(n, now)
	}

	for _, n := range d.Nodes {
		c := j.nodes[n.Backend]
		trouble := arbiter.Trouble{LostAt: j.lostAt(d, c, 0)}
		switch {
		case c.isStopping:
			trouble.WriteGrace = j.lostAt(d, c, shutdownTime).Sub(trouble.LostAt)
		case !c.upSince.IsZero() && n.Backend.AnsweredAt().After(c.upSince):
			// Time spent frozen doesn't count, since a node is briefly unready after it resumes.
			trouble.StaleAt = j.lostAt(d, c, c.upSince.Sub(c.began))
		}
		d.SetTrouble(n.Backend, trouble)
	}

	// We would not notice if a removed node lost touch, so it counts as unready, and is forgotten once it is lost.
	d.SetTroubleOfRemoved(arbiter.Trouble{LostAt: now})
	for be, c := range j.nodes {
		if slices.ContainsFunc(d.Nodes, func(n arbiter.Node) bool { return n.Backend == be }) {
			continue
		}
		c.update(arbiter.Node{Backend: be}, now)
		if at := j.lostAt(d, c, 0); at.IsZero() || at.After(now) {
			d.SetTrouble(be, arbiter.Trouble{LostAt: at})
		} else {
			delete(j.nodes, be)
		}
	}
}

func (c *contact) update(n arbiter.Node, now time.Time) {
	if n.Up && n.Ready && n.Deposed == "" {
		*c = contact{readySince: cmp.Or(c.readySince, now), took: c.took}
		return
	}

	if c.noticed.IsZero() {
		*c = contact{noticed: now, began: now, took: c.took}
	}
	if at := n.Backend.AnsweredAt(); n.TimedOut() && !at.IsZero() && at.Before(c.began) {
		c.began = at
	}
	c.upSince = cmp.Or(c.upSince, now)
	if !n.Up {
		c.upSince = time.Time{}
	}
	c.isStopping = c.isStopping || n.Role == healthcheck.RoleStopped || n.Status == healthcheck.Refused
}

// lostAt returns when c's trouble will have lasted for too long, given some extra time, with another node ready.
// It returns the zero time if there is no trouble or no such node.
func (j streamJudge) lostAt(d *arbiter.Decision, c *contact, extra time.Duration) time.Time {
	if c.noticed.IsZero() {
		return time.Time{}
	}

	// If the balancer has lost its own link, an older report merely hasn't been contradicted yet.
	var otherReady time.Time
	for _, i := range d.Readers {
		if other := d.Nodes[i]; other.IsHealthy() && other.Backend.AnsweredAt().After(c.noticed) {
			otherReady = arbiter.Earliest(otherReady, j.nodes[other.Backend].readySince)
		}
	}
	if otherReady.IsZero() {
		return time.Time{}
	}

	limit := maxOutOfTouch + extra
	if len(c.took) > 0 {
		limit += 4 * slices.Min(c.took) // an election takes a few round trips
	}
	return slices.MaxFunc([]time.Time{c.began.Add(limit), c.noticed.Add(settleTime), otherReady.Add(settleTime)}, time.Time.Compare)
}
