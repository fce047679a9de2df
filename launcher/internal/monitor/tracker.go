package monitor

import (
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/launcher/internal/report"
)

const (
	// causeWait is how long to delay reporting a new leader while the reason for the change is
	// unknown. The two can be observed in either order.
	causeWait = 200 * time.Millisecond

	// leaderWait is how long to delay reporting the loss of a leader, so that a quick failover
	// appears as a single event.
	leaderWait = time.Second
)

// A tracker condenses node observations into the few events that matter to the user. It does no I/O
// and never reads the clock; callers pass in the time.
type tracker struct {
	emit         func(report.Event)
	nodes        []*Node
	voters       []string          // as reported by the most recent leader
	causes       map[string]string // what to attribute each process's events to; see Monitor.SetCause
	clusterReady bool              // startup is complete, so changes should be reported

	// The state last reported to the user.
	leader string
	term   uint64

	// The failover in progress, if any. Reset by reportLeader.
	lostAt       time.Time     // when the leader stopped accepting writes
	noticedAt    time.Time     // when we first noticed the loss
	changedAt    time.Time     // when we saw the new leader and began waiting for the cause
	lossReported bool          // the user has been told that there is no leader
	pending      *report.Event // what happened to the old leader; reported along with the new one

	hasMajority bool // result of the last checkMajority
}

func newTracker(emit func(report.Event)) *tracker {
	return &tracker{emit: emit, hasMajority: true, causes: make(map[string]string)}
}

func (t *tracker) remove(name string) {
	if name == t.leader && t.lostAt.IsZero() { // we have not seen a new leader yet
		t.lostAt = t.node(name).lastSeenPrimary
	}
	t.nodes = slices.DeleteFunc(t.nodes, func(n *Node) bool { return n.Name == name })
}

// node returns the named node, or nil for other processes such as the balancer.
func (t *tracker) node(name string) *Node {
	for _, n := range t.nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// markReady records the initial leader and enables event reporting.
func (t *tracker) markReady() {
	t.clusterReady = true
	if n := t.primary(); n != nil {
		t.leader = n.Name
		t.term = n.Report.Term
	}
}

func (t *tracker) started(now time.Time, name string) {
	if n := t.node(name); n != nil {
		*n = Node{Name: name, running: true, partitioned: n.partitioned}
	}
	if !t.clusterReady {
		return
	}

	if t.isPending(name) {
		// Report the exit before the restart.
		t.reportNoLeader(now)
	}
	message := name + " was started" + t.causeSuffix(name)
	t.emit(report.Event{Time: now, Kind: report.EventStart, Node: name, Message: message})
	t.checkMajority(now)
}

// isPending reports whether an event about the process is being held back.
func (t *tracker) isPending(name string) bool { return t.pending != nil && t.pending.Node == name }

func (t *tracker) exited(name string, result process.Result) {
	if n := t.node(name); n != nil {
		*n = Node{Name: name, lastSeenPrimary: n.lastSeenPrimary, partitioned: n.partitioned}
	}
	if !t.clusterReady {
		return
	}

	e := report.Event{
		Time:    result.At,
		Kind:    report.EventExit,
		Node:    name,
		Message: name + " " + result.String(),
		Exit:    &result.Exit,
	}
	if result.Cause == process.Unexpected {
		e.Log = result.Log
		e.Start = name
	} else {
		e.Message += t.causeSuffix(name)
	}

	t.emitOrHold(e)
	t.checkMajority(result.At)
	t.checkLeader(result.At)
}

// causeSuffix returns a phrase such as " by `dengine-up kill leader`", or "" if the cause is
// unknown.
func (t *tracker) causeSuffix(name string) string {
	if t.causes[name] == "" {
		return ""
	}
	return " by " + t.causes[name]
}

// emitOrHold emits e immediately unless it concerns the leader, in which case it is held back and
// reported along with the new leader.
func (t *tracker) emitOrHold(e report.Event) {
	if e.Node == t.leader {
		t.recordLoss(e.Time, e.Time)
		if !t.lossReported {
			t.pending = &e
			return
		}
	}
	t.emit(e)
}

// reachabilityText maps each reachability event to its message, minus the process name.
var reachabilityText = map[report.EventKind]string{
	report.EventPause:     " was paused",
	report.EventResume:    " was resumed",
	report.EventPartition: " was cut off",
	report.EventHeal:      " was reconnected",
}

// setReachability records that a process was paused, resumed, partitioned or reconnected. kind must
// be a key in reachabilityText.
func (t *tracker) setReachability(now time.Time, name string, kind report.EventKind) {
	if n := t.node(name); n != nil {
		wasReachable := n.isReachable()
		switch kind {
		case report.EventPause:
			n.paused = true
			n.Up = false
			n.Report = healthcheck.Report{} // the last report is now stale
		case report.EventResume:
			n.paused = false
		case report.EventPartition:
			n.partitioned = true
		case report.EventHeal:
			n.partitioned = false
			n.primarySince = now
			n.lastSeenPrimary = now
		}

		if n.isReachable() {
			n.SilencedAt = time.Time{}
		} else if wasReachable {
			n.SilencedAt = now
		}
	}

	e := report.Event{Time: now, Kind: kind, Node: name, Message: name + reachabilityText[kind] + t.causeSuffix(name)}
	if kind == report.EventPause || kind == report.EventPartition {
		t.emitOrHold(e)
	} else {
		if t.isPending(name) {
			// Report the pause or partition before the recovery.
			t.emit(t.takePending())
		}
		t.emit(e)
	}
	t.checkMajority(now)
}

// takePending clears and returns the pending event. It returns the zero Event if there is none.
func (t *tracker) takePending() (e report.Event) {
	if t.pending != nil {
		e = *t.pending
	}
	t.pending = nil
	return e
}

// observed handles the result of a health check.
func (t *tracker) observed(now time.Time, name string, o healthcheck.Observation) {
	n := t.node(name)
	if n == nil || !n.running || n.paused {
		return // ignore late responses
	}

	wasPrimary := n.isPrimary()
	sameTerm := n.Report.Term == o.Report.Term
	n.Up = o.Status == healthcheck.Up
	n.Report = o.Report
	n.Err = o.Err

	if n.Up && !n.stopping { // a stopping node counts as a voter until it exits
		n.isVoter = n.Report.Role != healthcheck.RoleStarting && n.Report.Role != healthcheck.RoleStopped
	}
	if voters := voterIDs(n.Report.Members); n == t.primary() && len(voters) > 0 {
		t.voters = voters
	}

	switch isPrimary := n.isPrimary(); {
	case isPrimary && (!wasPrimary || !sameTerm):
		n.primarySince = now
		n.lastSeenPrimary = now
	case isPrimary:
		n.lastSeenPrimary = now
	case wasPrimary && name == t.leader && o.Status == healthcheck.Up:
		t.recordLoss(now, now)
	case wasPrimary && name == t.leader:
		t.recordLoss(n.lastSeenPrimary, now)
	}

	t.checkMajority(now)
	t.checkLeader(now)
}

// recordLoss records when the leader stopped accepting writes. A second call shortly afterwards can
// refine that time, since a process's exit time is more precise than the time of its last response.
func (t *tracker) recordLoss(since, now time.Time) {
	switch {
	case t.lostAt.IsZero():
		t.lostAt = since
		t.noticedAt = now
	case now.Sub(t.noticedAt) < causeWait && since.After(t.lostAt):
		t.lostAt = since
		if since.After(t.noticedAt) {
			t.lostAt = t.noticedAt
		}
	}
}

// checkLeader compares the current leader with the last one reported, and emits an event if one is
// due.
func (t *tracker) checkLeader(now time.Time) {
	if !t.clusterReady {
		return
	}

	n := t.primary()
	lost := !t.lostAt.IsZero()
	switch {
	case n == nil:
		t.changedAt = time.Time{}
		if lost && !t.lossReported && now.Sub(t.lostAt) >= leaderWait {
			t.reportNoLeader(now)
		}
	case t.leader == "": // there was no leader when startup completed
		t.markReady()
	case n.Name == t.leader && n.Report.Term == t.term:
		if lost { // the same leader has recovered
			t.pending = nil
			t.reportLeader(n, "")
		}
	default:
		if t.changedAt.IsZero() {
			t.changedAt = now
		}
		cause, certain := t.cause()
		if certain || now.Sub(t.changedAt) >= causeWait {
			t.reportLeader(n, cause)
		}
	}
}

// primary returns the primary with the highest term, or nil if there is none. It ignores nodes
// whose term is older than the last reported leader's.
func (t *tracker) primary() *Node {
	var best *Node
	for _, n := range t.nodes {
		if n.isPrimary() && n.Report.Term >= t.term && (best == nil || n.Report.Term > best.Report.Term) {
			best = n
		}
	}
	return best
}

// cause describes what happened to the previous leader. The boolean is false if a better
// explanation may still arrive.
func (t *tracker) cause() (string, bool) {
	old := t.node(t.leader)
	switch {
	case t.pending != nil:
		return t.pending.Message, true
	case t.lossReported:
		return "", true // already reported in an earlier event
	case old == nil:
		return t.leader + " was removed" + t.causeSuffix(t.leader), true
	case old.stopping:
		return old.Name + " is being stopped" + t.causeSuffix(old.Name), false
	case !old.Up:
		return old.Name + " is not responding", false
	case !old.Report.Primary:
		return old.Name + " stepped down", true
	}
	return old.Name + " was replaced in a later term", false
}

// reportNoLeader reports why the leader was lost and that it has not been replaced yet.
func (t *tracker) reportNoLeader(now time.Time) {
	cause, _ := t.cause()
	e := t.takePending()
	e.Time = now
	e.Kind = report.EventNoLeader
	e.PreviousLeader = t.leader
	e.Term = t.term
	e.Message = cause + "; no leader yet"
	t.emit(e)
	t.lossReported = true
}

// reportLeader announces n as the leader. It may be the same node as before.
func (t *tracker) reportLeader(n *Node, cause string) {
	if t.lostAt.IsZero() {
		t.lostAt = t.node(t.leader).lastSeenPrimary
	}
	gap := max(0, n.primarySince.Sub(t.lostAt))

	message := n.Name + " is the leader"
	switch {
	case n.Name == t.leader && t.pending == nil:
		message += " again"
	case cause != "":
		message = cause + "; " + message
	}

	e := t.takePending()
	e.Time = n.primarySince
	e.Kind = report.EventLeader
	e.PreviousLeader = t.leader
	e.Leader = n.Name
	e.Term = n.Report.Term
	e.NoLeaderMS = float64(gap.Microseconds()) / 1000
	e.Message = message + report.InTerm(e.Term) + "; no leader for " + report.FormatDuration(gap)
	t.emit(e)

	t.leader = e.Leader
	t.term = e.Term
	t.lostAt = time.Time{}
	t.noticedAt = time.Time{}
	t.changedAt = time.Time{}
	t.lossReported = false
}

// checkMajority emits an event when the majority is lost or restored.
func (t *tracker) checkMajority(now time.Time) {
	q := t.quorum(nil)
	if !t.clusterReady || q.OK == t.hasMajority {
		return
	}
	t.hasMajority = q.OK

	if q.OK {
		message := fmt.Sprintf("majority restored: %d of %d voters running", q.Running, q.Voters)
		t.emit(report.Event{Time: now, Kind: report.EventMajorityRestored, Message: message})
		return
	}

	// No new leader can be elected now, so stop waiting for one.
	if t.pending != nil {
		t.emit(t.takePending())
		t.lossReported = true
	}
	message := fmt.Sprintf(
		"majority lost: %d of %d voters running, %d needed; writes will fail until a majority is restored",
		q.Running, q.Voters, q.Needed)
	t.emit(report.Event{Time: now, Kind: report.EventMajorityLost, Message: message})
}

// quorum implements Monitor.Quorum.
func (t *tracker) quorum(overrides map[string]bool) report.Quorum {
	q := report.Quorum{Nodes: len(t.nodes), Voters: len(t.voters), Needed: len(t.voters)/2 + 1}
	for _, name := range t.voters {
		running, overridden := overrides[name]
		if n := t.node(name); !overridden {
			external := n == nil // not started by us, so assume that it is running
			running = external || (n.isReachable() && n.isVoter)
		}
		if running {
			q.Running++
		}
	}

	q.OK = q.Running >= q.Needed || q.Voters == 0
	return q
}
