package routing

import (
	"cmp"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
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

// A streamJudge decides which nodes' streams must be closed.
type streamJudge struct{ nodes perBackend[contact] }

// A contact records whether a node is in touch with its cluster, as far as its checks show.
type contact struct {
	readySince time.Time       // zero while it is in trouble
	took       []time.Duration // the latest checks while it was ready

	// These fields describe its current trouble, if any.
	noticed    time.Time
	began      time.Time // for a silent node, when it last answered
	isStopping bool
}

// observe records how long a check took. Checks during a node's trouble don't extend its time.
func (j streamJudge) observe(be *Backend, o healthcheck.Observation) {
	if c := j.nodes[be]; c != nil && o.Took > 0 && c.noticed.IsZero() {
		c.took = append(c.took, o.Took)
		c.took = c.took[max(0, len(c.took)-recentChecks):]
	}
}

// decide sets the answers of d.view.MustClose.
func (j streamJudge) decide(d *decision, now time.Time) {
	v := d.view
	for _, n := range v.Nodes {
		j.nodes.of(n.Backend).update(n, now)
	}

	for i := range v.Nodes {
		n := &v.Nodes[i]
		c := j.nodes[n.Backend]
		if j.mustClose(d, c, 0, now) {
			n.closeReaders = Unreachable
			if !c.isStopping || j.mustClose(d, c, shutdownTime, now) {
				n.closeWriters = Unreachable
			}
		}
	}

	// We would not notice if a removed node lost touch, so it counts as unready.
	v.spared = make(map[*Backend]bool)
	for be, c := range j.nodes {
		if slices.ContainsFunc(v.Nodes, func(n Node) bool { return n.Backend == be }) {
			continue
		}
		c.update(Node{Backend: be}, now)
		if j.mustClose(d, c, 0, now) {
			delete(j.nodes, be)
		} else {
			v.spared[be] = true
		}
	}
}

func (c *contact) update(n Node, now time.Time) {
	if n.Up && n.Ready && n.deposed == "" {
		*c = contact{readySince: cmp.Or(c.readySince, now), took: c.took}
		return
	}

	if c.noticed.IsZero() {
		*c = contact{noticed: now, began: now, took: c.took}
	}
	if at := n.Backend.AnsweredAt(); n.TimedOut() && !at.IsZero() && at.Before(c.began) {
		c.began = at
	}
	c.isStopping = c.isStopping || n.Role == healthcheck.RoleStopped || n.status == healthcheck.Refused
}

// mustClose reports whether c's trouble has lasted for too long, given some extra time, and another node is ready.
func (j streamJudge) mustClose(d *decision, c *contact, extra time.Duration, now time.Time) bool {
	if c.noticed.IsZero() {
		return false
	}

	limit := maxOutOfTouch + extra
	if len(c.took) > 0 {
		limit += 4 * slices.Min(c.took) // an election takes a few round trips
	}
	if !d.reached(c.began.Add(limit), now) || !d.reached(c.noticed.Add(settleTime), now) {
		return false
	}

	// If the balancer has lost its own link, an older report merely hasn't been contradicted yet.
	return slices.ContainsFunc(d.view.Readers, func(i int) bool {
		other := d.view.Nodes[i]
		isUsable := other.IsHealthy() && other.Backend.answeredSince(c.noticed)
		return isUsable && d.reached(j.nodes[other.Backend].readySince.Add(settleTime), now)
	})
}
