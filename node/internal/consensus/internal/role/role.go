// Package role determines the role that a node reports to health checks and balancers
// (healthcheck.Report) and detects when it changes. Package healthcheck serves the reports.
package role

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/replica"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Reporter produces this node's reports. It implements healthcheck.Source.
type Reporter struct {
	Config
	waitReason atomic.Pointer[string] // see SetWaitReason
	// outOfService has the reason for operators by Cause, or nil if the cause does not apply.
	outOfService [len(refusals)]atomic.Pointer[string]

	mu         sync.Mutex // held by Report, so that reports have the order in which they are made
	observed   time.Time  // when the last report was made
	resumed    time.Time  // when this process last continued after a pause
	report     healthcheck.Report
	epochCount uint64        // number of epochs
	changed    chan struct{} // closed when the next epoch begins
}

// Config has the dependencies and settings that a Reporter needs before raft runs.
type Config struct {
	Name             string
	Incarnation      string // random id of this start of the process, for epochs
	Dir              *datadir.Dir
	ListedNodes      []membership.Attributes // the nodes that the settings name
	PeerProgress     *transport.PeerProgress
	HeartbeatTimeout time.Duration
	TLS              bool        // the node accepts encrypted connections
	NeedsToken       func() bool // see access.Tokens.AreRequired
	HasRoutes        func() bool // for healthcheck.Report.Routes; may be nil
	IsReadOnly       func() bool // reports whether the node refuses writes, because it is stopping
	// Successor returns the cluster that has proven that it succeeds this node's cluster, or "".
	Successor func() string
	Parts     func() *Parts // returns nil until raft runs
	Log       *zap.Logger
}

// Parts has what a Reporter needs once raft runs.
type Parts struct {
	Replica *replica.Replica
	// HasCaughtUp reports whether the node has caught up with the leader since it started.
	HasCaughtUp func() bool
	// LeaderUnreachable is readindex.Reader.LeaderUnreachable.
	LeaderUnreachable func() error
	// CheckFitness returns an error while the disk is stalled or has failed, or the node steps aside.
	CheckFitness func() error
	// SlowestWrite returns the longest write of the log, the term or the vote in the current term.
	SlowestWrite func() time.Duration
	// IsHandingOver is transport.Transport.IsHandingOver.
	IsHandingOver func(term uint64) bool
	// AskedForElection is election.Elections.AskedAt.
	AskedForElection func() time.Time
	// IncomingSnapshot returns the snapshot that the leader is sending, or nil.
	IncomingSnapshot func() *transport.IncomingSnapshot
	// OnRoleChange is called after a change of the role, the term or the leader.
	OnRoleChange func()
}

// New returns a Reporter for a node that is starting.
func New(cfg Config) *Reporter {
	f := &Reporter{Config: cfg, changed: make(chan struct{})}
	f.SetWaitReason("it is starting")
	return f
}

// SetWaitReason sets the text that tells operators what this starting node is waiting for.
func (f *Reporter) SetWaitReason(s string) {
	f.waitReason.Store(&s)
	f.Report()
}

// Changed implements healthcheck.Source.
func (f *Reporter) Changed(epoch string) <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.report.Epoch != epoch {
		over := make(chan struct{})
		close(over)
		return over
	}
	return f.changed
}

// Report implements healthcheck.Source. A new epoch begins when more than the log indexes has
// changed.
func (f *Reporter) Report() healthcheck.Report {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.observe(clock.Now())
	if !sameEpoch(f.report, r) {
		f.epochCount++
		close(f.changed)
		f.changed = make(chan struct{})
		if !sameRole(f.report, r) {
			f.noteRoleChange(r)
		}
	}
	r.Epoch = f.Incarnation + "-" + strconv.FormatUint(f.epochCount, 10)
	f.report = r
	return r
}

func (f *Reporter) noteRoleChange(r healthcheck.Report) {
	log := f.Log
	if p := f.Parts(); p != nil {
		p.OnRoleChange()
		log = log.With(zap.Duration("slowest_write", p.SlowestWrite()))
	}
	log.Info("role changed",
		zap.String("role", string(r.Role)), zap.Uint64("term", r.Term),
		zap.String("leader", r.Leader.ID), zap.Bool("primary", r.Primary))
}

func sameRole(a, b healthcheck.Report) bool {
	return a.Role == b.Role && a.Term == b.Term && a.Leader == b.Leader && a.Primary == b.Primary
}

func sameEpoch(a, b healthcheck.Report) bool {
	return sameRole(a, b) && a.Replica == b.Replica && a.Ready == b.Ready &&
		a.Cluster == b.Cluster && a.SucceededBy == b.SucceededBy && slices.Equal(a.Members, b.Members)
}

// observe makes a report of the present state.
func (f *Reporter) observe(now time.Time) healthcheck.Report {
	// After a long time without a report, this process was probably paused. The appends in its
	// sockets may then be old.
	if !f.observed.IsZero() && now.Sub(f.observed) >= f.HeartbeatTimeout {
		f.resumed = now
	}
	f.observed = now
	own := f.Dir.Identity()
	out := healthcheck.Report{
		ID:          f.Name,
		Member:      own.Member,
		Cluster:     own.Cluster,
		After:       own.PredecessorIDs(),
		Generation:  own.Generation,
		SucceededBy: f.Successor(),
		TLS:         f.TLS,
		Tokens:      f.NeedsToken(),
		Routes:      f.HasRoutes != nil && f.HasRoutes(),
	}
	stopReason, _ := f.outOfServiceNow()
	if p := f.Parts(); p != nil {
		if f.IsReadOnly() {
			stopReason = "it is shutting down"
		}
		f.describeRaft(p, &out, stopReason != "", now)
	} else {
		out.Role = healthcheck.RoleStarting
		out.Reason = *f.waitReason.Load()
		out.Members = f.InitialCluster()
	}
	if stopReason != "" {
		out.Role = healthcheck.RoleStopped
		out.Reason = stopReason
	}
	return out
}

// describeRaft adds the state of a running raft to a report. It leaves out the role of a node that
// has stopped serving.
func (f *Reporter) describeRaft(p *Parts, out *healthcheck.Report, isStopped bool, now time.Time) {
	r := p.Replica
	out.Deduplicates = true
	// The state must be read before the term. If the leader steps down in between, the report then
	// has the new term, in which this node has applied nothing, so it is not primary.
	state := r.Raft.State()
	out.Term = r.Raft.CurrentTerm()
	members := r.Members()
	voters := r.Voters()
	out.Members = visibleMembers(members)
	out.Applied = r.FSM.Index.Load()
	lastAppend := f.PeerProgress.LastAppend()
	out.Commit = max(r.Raft.CommitIndex(), lastAppend.Commit)
	if id := r.Leader(); id != "" {
		leader, _ := members.Find(string(id))
		out.Leader = healthcheck.Leader{ID: leader.Name, HTTP: leader.HTTP}
	}
	if len(f.ListedNodes) == 1 && len(members) > 1 {
		out.Notice = "its settings list only itself: add the other members to initial-cluster. " +
			"Otherwise, this node will bootstrap a new cluster if its data directory is lost"
	}
	if isStopped {
		return
	}
	switch state {
	case raft.Leader:
		out.Role = healthcheck.RoleLeader
	case raft.Candidate:
		out.Role = healthcheck.RoleCandidate
	case raft.Follower:
		out.Role = healthcheck.RoleFollower
		if !slices.Contains(voters, r.Self) {
			out.Role = healthcheck.RoleLearner
		}
	default:
		out.Role = healthcheck.RoleStopped
		out.Reason = "raft has stopped"
		return
	}
	switch err := p.CheckFitness(); {
	case err != nil:
		out.Reason = err.Error()
	case state == raft.Leader:
		out.Reason = f.whyNotPrimary(p, voters, out.Term, now)
		out.Primary = out.Reason == ""
		out.Ready = out.Primary
	case state == raft.Candidate:
		out.Reason = "it is requesting votes"
	default:
		f.describeFollower(p, out, lastAppend, now)
		f.describeCatchUp(p, out, lastAppend, now)
	}
}

// InitialCluster returns the nodes that the settings name.
func (f *Reporter) InitialCluster() (out []healthcheck.Member) {
	for _, m := range f.ListedNodes {
		out = append(out, healthcheck.Member{ID: m.Name, HTTP: m.HTTP, Health: m.Health, Raft: m.Raft, Voter: true})
	}
	return out
}

// whyNotPrimary returns why a leader is not primary, or "" if it is. A primary has applied an entry
// of its own term, and so all entries before it (Raft, section 8). And a majority has acknowledged
// a message whose leader timeout has not passed since it was sent. These voters elect no other leader in that
// time, unless they restart, or this one asks for it: then earlier responses no longer count. The time of
// sending counts: after a pause of the process, old answers may still be in its sockets.
func (f *Reporter) whyNotPrimary(p *Parts, voters []raft.ServerID, term uint64, now time.Time) string {
	if p.Replica.FSM.Term.Load() != term {
		return "it is still applying entries from earlier terms"
	}
	if !p.HasCaughtUp() { // lasts only a moment after the first entry of the term was applied
		return "it has not caught up since it started"
	}
	if p.IsHandingOver(term) {
		return "it is transferring leadership"
	}
	sent := f.PeerProgress.QuorumSent(voters, p.Replica.Self, term, now)
	if !now.Before(f.PeerProgress.LeaseEnd(voters, p.Replica.Self, term, now)) {
		return "it has not heard from a majority within the leader timeout"
	}
	if sent.Before(p.AskedForElection()) {
		return "it has not heard from a majority since it requested an election"
	}
	return ""
}

// describeFollower sets whether a follower can serve, and the reason if it cannot.
func (f *Reporter) describeFollower(p *Parts, out *healthcheck.Report, lastAppend transport.LastAppend, now time.Time) {
	unreachable := p.LeaderUnreachable()
	switch {
	case out.Leader.ID == "":
		out.Reason = "it has no known leader"
	case lastAppend.Unreadable != nil:
		out.Reason = fmt.Sprintf("it cannot decode data from leader %s: %v", out.Leader.ID, lastAppend.Unreadable)
	case lastAppend.Term != out.Term || now.Sub(lastAppend.At) >= f.HeartbeatTimeout:
		out.Reason = fmt.Sprintf("it is not receiving appends from leader %s in term %d", out.Leader.ID, out.Term)
	case unreachable != nil: // appends may still arrive, over connections that the leader has opened
		out.Reason = unreachable.Error()
	case !p.HasCaughtUp():
		out.Reason = "it has not caught up with the leader since it started"
	case now.Sub(f.resumed) < f.HeartbeatTimeout/3:
		out.Reason = "it has just resumed after a pause"
	default:
		out.Following = true
		out.Replica = out.ReplicaWithin(healthcheck.DefaultMaxLag)
		out.Ready = out.Replica
		if !out.Ready {
			out.Reason = fmt.Sprintf("it is %d entries behind", out.Lag())
		}
	}
}

// catchUpPercent returns the percentage of the committed entries that a node has in its state,
// including the received part of an incoming snapshot. The maximum is 99, because a node with the
// whole state is not catching up.
func catchUpPercent(applied, commit uint64, snapshot *transport.IncomingSnapshot) int {
	have := float64(applied)
	all := float64(max(applied, commit, 1))
	if snapshot != nil && snapshot.Index > applied && snapshot.Size > 0 {
		have = max(have, float64(snapshot.Index)*min(1, float64(snapshot.Received.Load())/float64(snapshot.Size)))
		all = max(all, float64(snapshot.Index))
	}
	return min(99, int(100*have/all))
}

// describeCatchUp sets how much of the state a learner has, or a node that receives a snapshot.
func (f *Reporter) describeCatchUp(p *Parts, out *healthcheck.Report, lastAppend transport.LastAppend, now time.Time) {
	snapshot := p.IncomingSnapshot()
	isLearning := out.Role == healthcheck.RoleLearner && now.Sub(lastAppend.At) < f.HeartbeatTimeout
	if out.Ready || out.Leader.ID == "" || (snapshot == nil && !isLearning) {
		return
	}
	percent := catchUpPercent(out.Applied, out.Commit, snapshot)
	out.CatchUpPercent = &percent
	if p.LeaderUnreachable() == nil {
		out.Reason = fmt.Sprintf("catching up, %d%%", percent)
	}
}

// visibleMembers returns the members for reports. While a member is replaced, two members have the
// same name, and only the new one is visible.
func visibleMembers(members membership.Configuration) []healthcheck.Member {
	var out []healthcheck.Member
	for _, m := range members {
		if named := members.Named(m.Name); named[len(named)-1].ID != m.ID {
			continue
		}
		out = append(out, healthcheck.Member{
			ID: m.Name, Member: m.ID, HTTP: m.HTTP, Health: m.Health, Raft: m.Raft, Voter: m.Voter,
		})
	}
	slices.SortFunc(out, func(a, b healthcheck.Member) int { return cmp.Compare(a.ID, b.ID) })
	return out
}
