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
	// causeWait is how long the event of a new leader waits for the cause of the change. The two
	// observations arrive in any order.
	causeWait = 200 * time.Millisecond
	// leaderWait is how long the end of a leader waits for the next leader, so that one event
	// reports both.
	leaderWait = time.Second
)

// tracker turns observations of nodes into the few events that matter to a user. It has no clock
// and does no I/O: every method gets the time of the observation.
type tracker struct {
	emit           func(report.Event)
	nodes          []*Node
	voters         []string          // as the last leader reported them
	causes         map[string]string // by process: the cause of its next events
	isClusterReady bool              // the cluster is ready, so changes are events

	leader         string // the last known leader
	term           uint64
	lostAt         time.Time     // since when no node accepts writes; zero if one does
	noticedAt      time.Time     // when lostAt was set first
	changedAt      time.Time     // since when the event of the next leader waits for its cause
	isLossReported bool          // an event has reported that there is no leader
	pending        *report.Event // what happened to the leader; reported with the next leader
	hasMajority    bool
}

func newTracker(emit func(report.Event)) *tracker {
	return &tracker{emit: emit, hasMajority: true, causes: make(map[string]string)}
}

func (t *tracker) remove(name string) {
	if name == t.leader && t.lostAt.IsZero() { // its successor is not known yet
		t.lostAt = t.node(name).seenPrimary
	}
	t.nodes = slices.DeleteFunc(t.nodes, func(n *Node) bool { return n.Name == name })
}

// node returns nil for a process that is not a node, such as the balancer.
func (t *tracker) node(name string) *Node {
	for _, n := range t.nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// ready ends the start of the cluster: from now on, changes are events.
func (t *tracker) ready() {
	t.isClusterReady = true
	if n := t.primary(); n != nil {
		t.leader = n.Name
		t.term = n.Report.Term
	}
}

func (t *tracker) started(now time.Time, name string) {
	if n := t.node(name); n != nil {
		*n = Node{Name: name, running: true, cutOff: n.cutOff}
	}
	if !t.isClusterReady {
		return
	}
	if t.isPending(name) { // report the end of a process before its start
		t.reportNoLeader(now)
	}
	message := name + " was started" + t.causeSuffix(name)
	t.emit(report.Event{Time: now, Kind: report.EventStart, Node: name, Message: message})
	t.checkMajority(now)
}

// isPending reports whether an event about the process is being held back.
func (t *tracker) isPending(name string) bool { return t.pending != nil && t.pending.Node == name }

func (t *tracker) ended(name string, end process.End) {
	if n := t.node(name); n != nil {
		*n = Node{Name: name, seenPrimary: n.seenPrimary, cutOff: n.cutOff}
	}
	if !t.isClusterReady {
		return
	}
	e := report.Event{
		Time:    end.At,
		Kind:    report.EventExit,
		Node:    name,
		Message: name + " " + end.String(),
		Exit:    &end.Exit,
	}
	if end.Cause == process.ByItself {
		e.Log = end.Log
		e.Start = name
	} else {
		e.Message += t.causeSuffix(name)
	}
	t.emitOrHold(e)
	t.checkMajority(end.At)
	t.checkLeader(end.At)
}

// causeSuffix returns the cause of an event, if it is known: " by `dengine-up kill leader`".
func (t *tracker) causeSuffix(name string) string {
	if t.causes[name] == "" {
		return ""
	}
	return " by " + t.causes[name]
}

// emitOrHold emits the event immediately, unless it is about the leader: then the event waits for the
// next leader.
func (t *tracker) emitOrHold(e report.Event) {
	if e.Node == t.leader {
		t.noteLoss(e.Time, e.Time)
		if !t.isLossReported {
			t.pending = &e
			return
		}
	}
	t.emit(e)
}

// reachabilityText has the text for each change of whether a running process can be reached.
var reachabilityText = map[report.EventKind]string{
	report.EventPause:     " was paused",
	report.EventResume:    " was resumed",
	report.EventPartition: " was cut off",
	report.EventHeal:      " was reconnected",
}

// setReachability handles a change of whether a running process can be reached. kind is a key of
// reachabilityText.
func (t *tracker) setReachability(now time.Time, name string, kind report.EventKind) {
	if n := t.node(name); n != nil {
		switch kind {
		case report.EventPause:
			n.paused = true
			n.Up = false
			n.Report = healthcheck.Report{} // its last report is outdated
		case report.EventResume:
			n.paused = false
		case report.EventPartition:
			n.cutOff = true
		case report.EventHeal:
			n.cutOff = false
			n.primarySince = now
			n.seenPrimary = now
		}
	}
	e := report.Event{Time: now, Kind: kind, Node: name, Message: name + reachabilityText[kind] + t.causeSuffix(name)}
	if kind == report.EventPause || kind == report.EventPartition {
		t.emitOrHold(e)
	} else {
		if t.isPending(name) { // report that the node left before its return
			t.emit(t.takePending())
		}
		t.emit(e)
	}
	t.checkMajority(now)
}

// takePending returns the event that was held back, or an empty one, and forgets it.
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
		return // a late response
	}
	wasPrimary := n.isPrimary()
	isSameTerm := n.Report.Term == o.Report.Term
	n.Up = o.Up
	n.Report = o.Report
	n.Err = o.Err
	if n.Up && !n.stopping { // a node that stops counts as a voter until its process exits
		n.isVoter = n.Report.Role != healthcheck.RoleStarting && n.Report.Role != healthcheck.RoleStopped
	}
	if voters := voters(n.Report.Members); n == t.primary() && len(voters) > 0 {
		t.voters = voters
	}
	switch isPrimary := n.isPrimary(); {
	case isPrimary && (!wasPrimary || !isSameTerm):
		n.primarySince = now
		n.seenPrimary = now
	case isPrimary:
		n.seenPrimary = now
	case wasPrimary && name == t.leader && o.Up:
		t.noteLoss(now, now)
	case wasPrimary && name == t.leader:
		t.noteLoss(n.seenPrimary, now)
	}
	t.checkMajority(now)
	t.checkLeader(now)
}

// noteLoss records since when the leader accepts no writes. The time at which its process exited is
// more exact than the time of its last response, and replaces that.
func (t *tracker) noteLoss(since, now time.Time) {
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

// checkLeader compares the present leader with the last known one.
func (t *tracker) checkLeader(now time.Time) {
	if !t.isClusterReady {
		return
	}
	n := t.primary()
	isLost := !t.lostAt.IsZero()
	switch {
	case n == nil:
		t.changedAt = time.Time{}
		if isLost && !t.isLossReported && now.Sub(t.lostAt) >= leaderWait {
			t.reportNoLeader(now)
		}
	case t.leader == "": // there was none when the cluster was ready
		t.ready()
	case n.Name == t.leader && n.Report.Term == t.term:
		if isLost { // the leader has returned
			t.pending = nil
			t.reportLeader(n, "")
		}
	default:
		if t.changedAt.IsZero() {
			t.changedAt = now
		}
		cause, isSure := t.cause()
		if isSure || now.Sub(t.changedAt) >= causeWait {
			t.reportLeader(n, cause)
		}
	}
}

// primary returns the node that accepts writes in the highest term. A term before that of the last
// leader does not count.
func (t *tracker) primary() *Node {
	var best *Node
	for _, n := range t.nodes {
		if n.isPrimary() && n.Report.Term >= t.term && (best == nil || n.Report.Term > best.Report.Term) {
			best = n
		}
	}
	return best
}

// cause returns what happened to the last leader, and whether that is sure.
func (t *tracker) cause() (string, bool) {
	old := t.node(t.leader)
	switch {
	case t.pending != nil:
		return t.pending.Message, true
	case t.isLossReported:
		return "", true // the previous event has the cause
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

// reportNoLeader emits the event that there is no leader yet, with the cause.
func (t *tracker) reportNoLeader(now time.Time) {
	cause, _ := t.cause()
	e := t.takePending()
	e.Time = now
	e.Kind = report.EventNoLeader
	e.PreviousLeader = t.leader
	e.Term = t.term
	e.Message = cause + "; no leader yet"
	t.emit(e)
	t.isLossReported = true
}

// reportLeader emits the event that n is the leader, which may be the same node as before.
func (t *tracker) reportLeader(n *Node, cause string) {
	if t.lostAt.IsZero() {
		t.lostAt = t.node(t.leader).seenPrimary
	}
	gap := max(0, n.primarySince.Sub(t.lostAt))
	leads := n.Name + " is the leader"
	switch {
	case n.Name == t.leader && t.pending == nil:
		leads += " again"
	case cause != "":
		leads = cause + "; " + leads
	}
	e := t.takePending()
	e.Time = n.primarySince
	e.Kind = report.EventLeader
	e.PreviousLeader = t.leader
	e.Leader = n.Name
	e.Term = n.Report.Term
	e.NoLeaderMS = float64(gap.Microseconds()) / 1000
	e.Message = leads + report.InTerm(e.Term) + "; no leader for " + report.FormatDuration(gap)
	t.emit(e)

	t.leader = e.Leader
	t.term = e.Term
	t.lostAt = time.Time{}
	t.noticedAt = time.Time{}
	t.changedAt = time.Time{}
	t.isLossReported = false
}

// checkMajority emits an event if the majority was lost or is back.
func (t *tracker) checkMajority(now time.Time) {
	q := t.quorum(nil)
	if !t.isClusterReady || q.OK == t.hasMajority {
		return
	}
	t.hasMajority = q.OK
	if q.OK {
		message := fmt.Sprintf("majority restored: %d of %d voters running", q.Running, q.Voters)
		t.emit(report.Event{Time: now, Kind: report.EventMajorityBack, Message: message})
		return
	}
	if t.pending != nil { // no other leader can follow
		t.emit(t.takePending())
		t.isLossReported = true
	}
	message := fmt.Sprintf(
		"majority lost: %d of %d voters running, %d needed; writes will fail until a majority is restored",
		q.Running, q.Voters, q.Needed)
	t.emit(report.Event{Time: now, Kind: report.EventMajorityLost, Message: message})
}

// quorum counts the voters that are running and reachable. assume overrides what is known of a node.
func (t *tracker) quorum(assume map[string]bool) report.Quorum {
	q := report.Quorum{Nodes: len(t.nodes), Voters: len(t.voters), Needed: len(t.voters)/2 + 1}
	for _, name := range t.voters {
		isRunning, isAssumed := assume[name]
		if n := t.node(name); !isAssumed {
			isForeign := n == nil // another program runs this voter
			isRunning = isForeign || (n.isReachable() && n.isVoter)
		}
		if isRunning {
			q.Running++
		}
	}
	q.OK = q.Running >= q.Needed || q.Voters == 0
	return q
}
